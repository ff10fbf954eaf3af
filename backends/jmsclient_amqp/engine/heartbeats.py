"""Heartbeats both ways: when one of ours is due, and when the peer has been silent for too long.

The clock is whoever calls. Pure. Source: AMQP 1.0 section 2.4.5.
"""

from __future__ import annotations


class Heartbeats:
    """When one connection has to send a heartbeat, and when its peer counts as gone. `patience`: seconds without a byte of the
    peer's after which it counts as gone; 0: it never does."""

    def __init__(self, idle_timeout: float) -> None:
        self.data_received = False
        """Something came since the last look."""
        self.data_sent = False
        """Something was sent since the last look."""
        self.interval = 0.0
        """Seconds after which the peer must hear from us, or 0."""
        self._idle_timeout = idle_timeout
        self._received_at = self._sent_at = float("-inf")

    def check(self, now: float) -> tuple[bool, bool, float | None]:
        """Whether the peer is gone, whether a heartbeat is to be sent now, and when to look again (None: no need to)."""
        if self.data_received or self._received_at == float("-inf"):
            self.data_received, self._received_at = False, now
        if self.data_sent or self._sent_at == float("-inf"):
            self.data_sent, self._sent_at = False, now
        timed_out = self._idle_timeout > 0 and now >= self._received_at + self._idle_timeout
        heartbeat_due = self.interval > 0 and now >= self._sent_at + self.interval
        if heartbeat_due:
            self._sent_at = now
        due = [
            since + seconds
            for since, seconds in ((self._received_at, self._idle_timeout), (self._sent_at, self.interval))
            if seconds > 0
        ]
        return timed_out, heartbeat_due, min(due, default=None)
