"""Tracks when to send a heartbeat and when the peer has timed out (AMQP 1.0 section 2.4.5). The caller supplies the time."""

from __future__ import annotations


class Heartbeats:
    """The idle timers of one connection.

    Args:
        idle_timeout: The seconds without data after which the peer has timed out. 0 disables the timeout.
    """

    def __init__(self, idle_timeout: float) -> None:
        self.data_received = False
        """Whether any data was received since the last `check`."""
        self.data_sent = False
        """Whether any data was sent since the last `check`."""
        self.interval = 0.0
        """The seconds without sending after which a heartbeat is due, or 0 for no heartbeats."""
        self._idle_timeout = idle_timeout
        self._received_at = self._sent_at = float("-inf")

    def check(self, now: float) -> tuple[bool, bool, float | None]:
        """Return whether the peer has timed out, whether a heartbeat is due, and the time of the next check, if any."""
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
