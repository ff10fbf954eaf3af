"""Counts the connections that were lost while large outbox messages were being sent, and keeps the suspects out of batches."""

from __future__ import annotations

from cachetools import LRUCache

from jmsclient.history.outbox import OutboxQueue
from jmsclient.jms.sending.apart import MAX_SHARED_LOSSES
from jmsclient.outbox.records import OutboxRow, commit_units


class LargeMessages:
    """One relay's counts. They outlast a queue's blockage, because a repair empties the queue for a moment. Not thread-safe."""

    def __init__(self) -> None:
        self._losses: LRUCache[tuple[OutboxQueue, int], int] = LRUCache(maxsize=10_000)

    def record_loss(self, queue: OutboxQueue, rows: list[OutboxRow]) -> None:
        """Count a lost connection against these rows."""
        for row in rows:
            self._losses[queue, row.position] = self._losses.get((queue, row.position), 0) + 1

    def forget(self, queue: OutboxQueue, positions: list[int]) -> None:
        """Forget the rows that have been sent."""
        for position in positions if self._losses else ():
            self._losses.pop((queue, position), None)

    def limit(self, queue: OutboxQueue, rows: list[OutboxRow]) -> tuple[list[OutboxRow], bool]:
        """Return the rows to send now, and whether to send them apart.

        A batch ends before the first suspect. Once that is first, it goes alone or with its commit group.
        """
        suspects = (
            {row.position for row in rows if self._losses.get((queue, row.position), 0) >= MAX_SHARED_LOSSES}
            if self._losses
            else None
        )
        if not suspects:
            return rows, False
        units = commit_units(rows)
        first = next(index for index, unit in enumerate(units) if any(row.position in suspects for row in unit))
        if first == 0:
            return units[0], True
        return [row for unit in units[:first] for row in unit], False
