"""Tracks a queue's units of order: the first message of each unit, called its head, and the messages behind it.

The next message becomes visible only when the head is acknowledged, committed, expired or moved. A head that is requeued or waits
for redelivery remains the head.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from heapq import heapify, heappop, heappush

from jmsclient_embedded.queues.entry import QueueEntry


class UnitsOfOrder:
    """The head message of each unit of order and the messages that wait behind it, by unit name."""

    __slots__ = ("_heads", "_waiting")

    def __init__(self) -> None:
        self._heads: dict[str, QueueEntry] = {}
        self._waiting: dict[str, list[tuple[int, QueueEntry]]] = {}

    def __bool__(self) -> bool:
        """Return whether any message on the queue belongs to a unit of order."""
        return bool(self._heads)

    def admit(self, entry: QueueEntry) -> bool:
        """Add a message to its unit. Returns True if it may become visible, or False if it must wait behind the unit's head."""
        unit = entry.unit
        if unit is None:
            return True
        head = self._heads.setdefault(unit, entry)
        if head is entry:
            return True
        heappush(self._waiting.setdefault(unit, []), (entry.sequence, entry))
        return False

    def finished(self, entry: QueueEntry) -> QueueEntry | None:
        """Record that a message has left the queue. Returns the new head of its unit, or None."""
        unit = entry.unit
        if unit is None:
            return None
        if self._heads.get(unit) is not entry:
            return None
        del self._heads[unit]
        waiting = self._waiting.get(unit)
        if not waiting:
            return None
        next_head = heappop(waiting)[1]
        if not waiting:
            del self._waiting[unit]
        self._heads[unit] = next_head
        return next_head

    def remove(self, entries: Collection[QueueEntry]) -> None:
        """Remove messages that are waiting behind the first message of their unit."""
        for unit in {entry.unit for entry in entries if entry.unit is not None}:
            removed = {entry.sequence for entry in entries if entry.unit == unit}
            waiting = self._waiting.get(unit)
            if waiting is None:
                continue
            waiting[:] = [item for item in waiting if item[0] not in removed]
            heapify(waiting)
            if not waiting:
                del self._waiting[unit]

    def heads(self) -> Iterator[tuple[str, QueueEntry, int]]:
        """Yield each unit's name, its head and the number of messages that wait behind the head."""
        for unit, head in self._heads.items():
            yield unit, head, len(self._waiting.get(unit, ()))

    def __iter__(self) -> Iterator[QueueEntry]:
        """Iterate over the messages that wait behind the first message of their unit, unit by unit and in order."""
        for waiting in self._waiting.values():
            yield from (entry for _, entry in sorted(waiting, key=lambda item: item[0]))
