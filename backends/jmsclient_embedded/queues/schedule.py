"""Holds a queue's delayed messages. Delivery times use the wall clock; redelivery delays use the monotonic clock."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from heapq import heapify, heappop, heappush

from jmsclient_embedded.queues.entry import QueueEntry

_Heap = list[tuple[float, int, QueueEntry]]


class DelaySchedule:
    """Two heaps of delayed messages: `scheduled` by delivery time, and `delayed` by the end of the redelivery delay."""

    __slots__ = ("delayed", "scheduled")

    def __init__(self) -> None:
        self.scheduled: _Heap = []
        self.delayed: _Heap = []

    def __bool__(self) -> bool:
        return bool(self.scheduled or self.delayed)

    def add_scheduled(self, entry: QueueEntry, delivery_time: float) -> None:
        """Hold a message until `delivery_time`, in seconds since 1970."""
        heappush(self.scheduled, (delivery_time, entry.sequence, entry))

    def add_redelivery(self, entry: QueueEntry, due: float) -> None:
        """Hold a message until its redelivery delay ends at `due` (monotonic)."""
        heappush(self.delayed, (due, entry.sequence, entry))

    def next_due(self) -> tuple[float | None, float | None]:
        """Return the next due times of redeliveries (monotonic) and of scheduled messages (wall clock). Either may be None."""
        return (self.delayed[0][0] if self.delayed else None, self.scheduled[0][0] if self.scheduled else None)

    def take_due(self, now: float, wall: float) -> list[QueueEntry]:
        """Remove and return the messages that are due at `now` (monotonic) or `wall` (wall clock).

        Redeliveries come first, then scheduled messages. Each group is sorted by due time.
        """
        due: list[QueueEntry] = []
        for heap, time in ((self.delayed, now), (self.scheduled, wall)):
            while heap and heap[0][0] <= time:
                due.append(heappop(heap)[2])
        return due

    def remove(self, entries: Collection[QueueEntry]) -> None:
        """Remove these messages from the schedule."""
        sequences = {entry.sequence for entry in entries}
        for heap in (self.delayed, self.scheduled):
            keep = [item for item in heap if item[1] not in sequences]
            if len(keep) != len(heap):
                heap[:] = keep
                heapify(heap)

    def __iter__(self) -> Iterator[QueueEntry]:
        for heap in (self.delayed, self.scheduled):
            yield from (item[2] for item in sorted(heap, key=lambda item: item[:2]))
