"""Limits how much a group of destinations may hold, and chooses the blocked sender to admit next.

Every message on a destination counts against the quota, even a pending message. A blocked send does not count and reserves nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from jmsclient.transport.administration import QuotaPolicy

if TYPE_CHECKING:
    from jmsclient_embedded.queues.queue import MessageQueue


class Waiter(Protocol):
    """A send that is blocked by a quota."""

    @property
    def is_paused(self) -> bool:
        """Whether the send is waiting for a pause to end. Such a send does not block the sends behind it."""

    def try_enqueue(self) -> bool:
        """Enqueue as many messages as the quota allows. Returns True if the send no longer needs to wait."""


class Quota:
    """A limit on the messages and bytes that one or more destinations may hold.

    A maximum of -1 means no limit, and 0 means that nothing fits. `on_capacity` is called when a blocked send may fit.
    """

    def __init__(self, name: str | None, *, on_capacity: Callable[[Quota], None]) -> None:
        self.name = name
        self.bytes_maximum = -1
        self.messages_maximum = -1
        self.policy: QuotaPolicy = "fifo"
        self.members: list[MessageQueue] = []
        self.waiting: deque[Waiter] = deque()
        self._serving = False
        self._on_capacity = on_capacity

    @property
    def messages(self) -> int:
        """The number of messages on the quota's destinations."""
        return sum(queue.stats.current + queue.stats.pending for queue in self.members)

    @property
    def bytes(self) -> int:
        """The total size of the messages on the quota's destinations."""
        return sum(queue.stats.bytes_current + queue.stats.bytes_pending for queue in self.members)

    def can_ever_fit(self, size: int) -> bool:
        """Return whether a message of `size` bytes would fit if the destinations were empty."""
        if self.messages_maximum == 0 or self.bytes_maximum == 0:
            return False
        return self.bytes_maximum < 0 or size <= self.bytes_maximum

    def has_capacity(self, messages: int, size: int) -> bool:
        """Return whether `messages` more messages with a total of `size` bytes fit now."""
        if not self.can_ever_fit(0):
            return False
        if 0 <= self.messages_maximum < self.messages + messages:
            return False
        return self.bytes_maximum < 0 or self.bytes + size <= self.bytes_maximum

    def must_wait(self) -> bool:
        """Return whether a new send must queue behind earlier blocked sends, even if it would fit."""
        return self.policy == "fifo" and any(not waiter.is_paused for waiter in self.waiting)

    def notify_capacity(self) -> None:
        """Signal that capacity may be available, because a message was removed or a maximum was raised."""
        if self.waiting or self._serving:
            self._on_capacity(self)

    def serve(self) -> None:
        """Admit the blocked sends that fit: in strict order for the `fifo` policy, or any that fit for `preemptive`.

        An admitted message can leave at once through a pre-settled consumer. `on_capacity` is then called again as usual.
        """
        self._serving = True
        still_waiting: deque[Waiter] = deque()
        waiting, self.waiting = self.waiting, deque()
        while waiting:
            waiter = waiting.popleft()
            if waiter.try_enqueue():
                continue
            still_waiting.append(waiter)
            if self.policy == "fifo" and not waiter.is_paused:
                break
        still_waiting.extend(waiting)
        self.waiting = still_waiting
        self._serving = False
