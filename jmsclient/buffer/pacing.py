"""Limits a consumer's prefetch to its recent pace, for brokers that count every returned message as a delivery (RA-9).

A consumer prefetches no more messages than it has just delivered. So it works through at least as many messages as it may return,
and no message is returned unread often enough to reach the broker's delivery limit. The limit doubles with each round trip.
"""

from __future__ import annotations

import math

from jmsclient.buffer.buffer import Buffer

MAX_PERIOD = 1.0
"""The seconds over which the pace is measured, unless the idle timeout requires a shorter period."""


class ConsumerPacer:
    """Sets `Buffer.max_prefetched` before each request. At 0, only a waiting receive requests a message."""

    def __init__(self, buffer: Buffer, idle_timeout: float) -> None:
        self._buffer = buffer
        self._period = min(MAX_PERIOD, idle_timeout / 2 or MAX_PERIOD)
        self._period_start = -math.inf
        self._delivered_at_start = 0
        self._delivered_last_period = 0

    def restart(self) -> None:
        """Forget the pace, because the consumer is returning its messages and may get the same ones again."""
        self._period_start = -math.inf

    def update(self, now: float) -> None:
        """Adapt the limit to the messages delivered in this period or the last."""
        buffer = self._buffer
        elapsed = now - self._period_start
        delivered = buffer.delivered - self._delivered_at_start
        if elapsed >= self._period:
            self._delivered_last_period = 0 if elapsed >= 2 * self._period else delivered
            self._period_start, self._delivered_at_start = now, buffer.delivered
            delivered = 0
        buffer.max_prefetched = max(delivered, self._delivered_last_period)
