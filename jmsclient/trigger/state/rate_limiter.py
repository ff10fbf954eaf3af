"""Spaces a trigger's handler calls evenly, across all of its lanes."""

from __future__ import annotations

import math
import threading

from jmsclient.trigger.declaration.rates import Rate

MAX_LATENESS = 0.01
"""Seconds of lateness that the limiter compensates for. Without this, imprecise timers would cap a high rate."""


class RateLimiter:
    """Grants permits at even intervals.

    Each permit advances `next_at` by one interval, and idle time allows no burst. Thread-safe.
    """

    def __init__(self, rate: Rate, batch: int) -> None:
        self.per_second = rate.messages / rate.seconds
        self.burst_size = max(1, min(batch, int(rate.messages)), int(self.per_second * MAX_LATENESS))
        """The maximum number of messages that start together."""
        self.next_at = -math.inf
        self._lock = threading.Lock()  # guards `next_at`

    def acquire(self, now: float, requested: int) -> int:
        """Return how many of the requested messages may start now."""
        with self._lock:
            if now < self.next_at:
                return 0
            granted = min(requested, self.burst_size)
            self.next_at = (self.next_at if now - self.next_at <= MAX_LATENESS else now) + granted / self.per_second
            return granted

    def refund(self, unused: int) -> None:
        """Give back permits that were acquired but not used to start a handler."""
        with self._lock:
            self.next_at -= unused / self.per_second

    def reserve(self, now: float) -> float:
        """Take the next permit for a retry, ahead of new messages. Return the seconds until it is valid."""
        with self._lock:
            start = max(now, self.next_at)
            self.next_at = start + 1 / self.per_second
            return start - now
