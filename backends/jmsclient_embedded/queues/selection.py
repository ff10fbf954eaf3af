"""Tracks, in order, the visible messages that match a consumer's selector. Runs under the broker's lock.

A message is evaluated when it becomes visible, and again when it is requeued because its delivery count may have changed.
Messages that do not match keep their position. Consumers without a selector cost nothing here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from typing import TYPE_CHECKING

from jmsclient.selector import Selector

if TYPE_CHECKING:
    from jmsclient_embedded.queues.entry import QueueEntry

_MAX_STALE_KEYS = 64
"""Places of messages that others took, kept at least before they are cleared away."""


class Selection:
    """What waits for the receiver with this number."""

    __slots__ = ("_number", "_order", "_selector", "_waiting")

    def __init__(self, selector: Selector, number: int) -> None:
        self._selector = selector
        self._number = number
        self._waiting: dict[int, QueueEntry] = {}
        self._order: list[tuple[int, int]] = []  # priority (highest first), sequence; some may wait no more

    def matches(self, entry: QueueEntry) -> bool:
        """Whether the receiver may have the message, and selects it."""
        if entry.excluded_owners is not None and self._number in entry.excluded_owners:
            return False
        return self._selector(entry.content, entry.count + 1)

    def offer(self, entry: QueueEntry) -> None:
        """A message has become visible: remember it where the receiver wants it."""
        if self.matches(entry):
            self._waiting[entry.sequence] = entry
            heappush(self._order, _sort_key(entry))

    def withdraw(self, entries: Iterable[QueueEntry]) -> None:
        """Messages are visible no more."""
        for entry in entries:
            self._waiting.pop(entry.sequence, None)
        if len(self._order) > 2 * len(self._waiting) + _MAX_STALE_KEYS:
            self._order = [_sort_key(entry) for entry in self._waiting.values()]
            heapify(self._order)

    def take(self, max_count: int, wall: float) -> tuple[list[QueueEntry], list[QueueEntry]]:
        """Up to `max_count` of what waits, and what was found expired on the way."""
        granted: list[QueueEntry] = []
        expired: list[QueueEntry] = []
        while self._waiting and len(granted) < max_count:
            entry = self._waiting.pop(heappop(self._order)[1], None)
            if entry is not None:
                is_expired = entry.expires_at is not None and entry.expires_at <= wall
                (expired if is_expired else granted).append(entry)
                if is_expired and entry.unit is not None:
                    break  # its successor becomes visible, and may be next
        return granted, expired


def _sort_key(entry: QueueEntry) -> tuple[int, int]:
    return (-entry.priority, entry.sequence)


def remove_sequences(ready: deque[QueueEntry], requeued: list[tuple[int, QueueEntry]], sequences: set[int]) -> None:
    """Take messages out of the middle of a queue's one priority: `ready` in order, `requeued` a heap. Empties `sequences`.

    What stands at the head costs no search. A search in `ready` is a bisection.
    """
    while ready and ready[0].sequence in sequences:
        sequences.discard(ready.popleft().sequence)
    while requeued and requeued[0][0] in sequences:
        sequences.discard(heappop(requeued)[0])
    for sequence in tuple(sequences):
        index = _find_index(ready, sequence)
        if index is not None:
            del ready[index]
            sequences.discard(sequence)
    if sequences:
        requeued[:] = [item for item in requeued if item[0] not in sequences]
        heapify(requeued)
        sequences.clear()


def _find_index(ready: deque[QueueEntry], sequence: int) -> int | None:
    low, high = 0, len(ready)
    while low < high:
        middle = (low + high) // 2
        if ready[middle].sequence < sequence:
            low = middle + 1
        else:
            high = middle
    return low if low < len(ready) and ready[low].sequence == sequence else None
