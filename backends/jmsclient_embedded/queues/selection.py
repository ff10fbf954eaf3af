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
"""The number of stale keys (keys of removed messages) that the heap may always hold without being rebuilt."""


class Selection:
    """The visible messages that match one consumer's selector. `number` identifies that consumer's `MessageOwner`."""

    __slots__ = ("_number", "_order", "_selector", "_waiting")

    def __init__(self, selector: Selector, number: int) -> None:
        self._selector = selector
        self._number = number
        self._waiting: dict[int, QueueEntry] = {}
        self._order: list[tuple[int, int]] = []  # a heap of (-priority, sequence), which may contain stale keys

    def matches(self, entry: QueueEntry) -> bool:
        """Return whether the message matches the selector and is not excluded for this consumer."""
        if entry.excluded_owners is not None and self._number in entry.excluded_owners:
            return False
        return self._selector(entry.content, entry.count + 1)

    def offer(self, entry: QueueEntry) -> None:
        """Add a newly visible message to the selection if it matches the selector."""
        if self.matches(entry):
            self._waiting[entry.sequence] = entry
            heappush(self._order, _sort_key(entry))

    def withdraw(self, entries: Iterable[QueueEntry]) -> None:
        """Stop tracking messages that are no longer visible."""
        for entry in entries:
            self._waiting.pop(entry.sequence, None)
        if len(self._order) > 2 * len(self._waiting) + _MAX_STALE_KEYS:
            self._order = [_sort_key(entry) for entry in self._waiting.values()]
            heapify(self._order)

    def take(self, max_count: int, wall: float) -> tuple[list[QueueEntry], list[QueueEntry]]:
        """Remove up to `max_count` messages. Returns them and the expired messages that were found on the way."""
        assigned: list[QueueEntry] = []
        expired: list[QueueEntry] = []
        while self._waiting and len(assigned) < max_count:
            entry = self._waiting.pop(heappop(self._order)[1], None)
            if entry is not None:
                is_expired = entry.expires_at is not None and entry.expires_at <= wall
                (expired if is_expired else assigned).append(entry)
                if is_expired and entry.unit is not None:
                    # End the batch, because the next message in this unit of order becomes visible and may have to be delivered
                    # first.
                    break
        return assigned, expired


def _sort_key(entry: QueueEntry) -> tuple[int, int]:
    return (-entry.priority, entry.sequence)


def remove_sequences(ready: deque[QueueEntry], requeued: list[tuple[int, QueueEntry]], sequences: set[int]) -> None:
    """Remove messages from one priority's sorted deque (`ready`) and heap (`requeued`). This empties `sequences`.

    Messages at the head are removed without a search. Other messages in `ready` are found by bisection.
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
