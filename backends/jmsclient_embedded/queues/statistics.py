"""The counters of a queue, which `queue.py` updates, and the thresholds on its size."""

from __future__ import annotations

from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient_embedded.settings import QueueSettings


class Thresholds:
    """Tracks which of a queue's thresholds are exceeded.

    A high threshold stays exceeded until the value falls to the low threshold. If there is no low threshold, it stays exceeded
    until the value falls below the high threshold.
    """

    __slots__ = ("_above", "_limits")

    def __init__(self, settings: QueueSettings) -> None:
        self._limits = {
            "messages": (settings.messages_threshold_low, settings.messages_threshold_high),
            "bytes": (settings.bytes_threshold_low, settings.bytes_threshold_high),
        }
        self._above = dict.fromkeys(self._limits, False)

    def crossed(self, messages: int, size: int) -> list[tuple[str, bool]]:
        """Return the thresholds that were crossed since the last call.

        Each item is a pair: "messages" or "bytes", and whether the crossing was upwards.
        """
        crossings = []
        for measure, value in (("messages", messages), ("bytes", size)):
            low, high = self._limits[measure]
            if high < 0:
                continue
            above = self._above[measure]
            if (value >= high and not above) or (above and (value <= low if low >= 0 else value < high)):
                self._above[measure] = not above
                crossings.append((measure, not above))
        return crossings


class QueueStatistics:
    """The message and byte counters of one queue. Guarded by the broker's lock.

    Callers update the attributes directly, because a method call per update would slow down the hot paths.
    """

    def __init__(self) -> None:
        self.visible = 0
        """The number of messages that consumers can take."""
        self.ordered = 0
        self.pending = 0
        self.high = 0
        self.received = 0
        self.bytes_current = 0
        self.bytes_pending = 0
        self.bytes_high = 0
        self.bytes_received = 0
        self.acknowledged = 0
        self.expired = 0
        self.moved = 0
        self.deleted = 0
        self.discarded = 0
        self.bytes_removed = 0

    @property
    def current(self) -> int:
        """The number of messages on the queue that are not in flight."""
        return self.visible + self.ordered

    def update_high_marks(self) -> None:
        """Raise the high-water marks to the current values if those are higher."""
        current = self.visible + self.ordered
        if current > self.high:
            self.high = current
        if self.bytes_current > self.bytes_high:
            self.bytes_high = self.bytes_current

    def reset_high_marks(self) -> None:
        """Set the high-water marks to the current values (IF-15)."""
        self.high, self.bytes_high = self.current, self.bytes_current

    def snapshot(self, pending_by_kind: PendingByKind) -> DestinationStatistics:
        """Return the current counters. The caller adds the values for consumers, senders and pauses."""
        return DestinationStatistics(
            messages_current=self.current,
            messages_pending=self.pending,
            messages_high=self.high,
            messages_received=self.received,
            bytes_current=self.bytes_current,
            bytes_pending=self.bytes_pending,
            bytes_high=self.bytes_high,
            bytes_received=self.bytes_received,
            messages_acknowledged=self.acknowledged,
            messages_expired=self.expired,
            messages_moved=self.moved,
            messages_deleted=self.deleted,
            messages_discarded=self.discarded,
            bytes_removed=self.bytes_removed,
            pending_by_kind=pending_by_kind,
        )
