"""Limits how much a group of destinations may hold, and chooses the blocked sender to admit next.

Every message on a destination counts, including pending ones. A blocked send does not count and reserves nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from jmsclient.transport.administration import QuotaPolicy

if TYPE_CHECKING:
    from jmsclient_embedded.queues.queue import MessageQueue


class Waiter(Protocol):
    """A sender that waits for room."""

    @property
    def is_paused(self) -> bool:
        """Whether the send waits for something else than room, and so stands in nobody's way."""

    def try_to_enter(self) -> bool:
        """Put on its destination as much as there is room for; True where nothing is left to do."""


class Quota:
    """`on_room` is called, with this quota, when there may be room for somebody who waits. -1 is no maximum, 0: nothing fits."""

    def __init__(
        self,
        name: str | None,
        *,
        bytes_maximum: int,
        messages_maximum: int,
        on_room: Callable[[Quota], None],
        policy: QuotaPolicy = "fifo",
    ) -> None:
        self.name = name
        self.bytes_maximum = bytes_maximum
        self.messages_maximum = messages_maximum
        self.policy = policy
        self.members: list[MessageQueue] = []
        self.waiting: deque[Waiter] = deque()
        self._serving = False
        self._on_room = on_room

    @property
    def messages(self) -> int:
        """How many messages the quota's destinations hold."""
        return sum(queue.stats.current + queue.stats.pending for queue in self.members)

    @property
    def bytes(self) -> int:
        """How many bytes the quota's destinations hold."""
        return sum(queue.stats.bytes_current + queue.stats.bytes_pending for queue in self.members)

    def can_ever_fit(self, size: int) -> bool:
        """Whether a message of `size` bytes would fit if there were nothing else."""
        if self.messages_maximum == 0 or self.bytes_maximum == 0:
            return False
        return self.bytes_maximum < 0 or size <= self.bytes_maximum

    def has_capacity(self, messages: int, size: int) -> bool:
        """Whether so many more messages of `size` bytes in all fit now."""
        if not self.can_ever_fit(0):
            return False
        if 0 <= self.messages_maximum < self.messages + messages:
            return False
        return self.bytes_maximum < 0 or self.bytes + size <= self.bytes_maximum

    def must_wait(self) -> bool:
        """Whether a newcomer stands behind others whatever room there is."""
        return self.policy == "fifo" and any(not waiter.is_paused for waiter in self.waiting)

    def freed(self) -> None:
        """Something left one of its destinations, or it was raised."""
        if self.waiting or self._serving:
            self._on_room(self)

    def serve(self) -> None:
        """Admit whoever waits and fits: the first first (`fifo`), or whoever fits (`preemptive`). What is admitted may leave at
        once, to a consumer of settled messages; `on_room` is called for that as ever."""
        self._serving = True
        still_waiting: deque[Waiter] = deque()
        waiting, self.waiting = self.waiting, deque()
        while waiting:
            waiter = waiting.popleft()
            if waiter.try_to_enter():
                continue
            still_waiting.append(waiter)
            if self.policy == "fifo" and not waiter.is_paused:
                break
        still_waiting.extend(waiting)
        self.waiting = still_waiting
        self._serving = False
