"""Decides when read ahead uses the Java client's prefetch, and with which size. It has no lock or clock, and calls no Java.

After a crash, the broker counts prefetched messages as delivered. So the prefetch serves only a run of non-persistent messages that
the application finishes quickly, and normally holds about one second's work. A change of its size needs a new connection.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence

from jmsclient.message import PlainContent
from jmsclient.transport.receiver import BufferState
from jmsclient_jvm.profiles.base import FULL_PREFETCH, PrefetchSize

FIRST_RUN, LATER_RUN = 16, 100
"""The non-persistent messages that are received one by one at the start, and after a persistent message."""
QUICK_PACE = 50.0
"""The messages per second from which the prefetch pays. With a distant broker, one message in four round trips is enough."""
PERIOD, IDLE_TIMEOUT = 1.0, 15.0
"""The seconds over which the pace is measured, and after which a prefetch ends if it has had little to fetch."""
HEADER_BYTES = 500  # as Artemis encodes a message


class PrefetchPolicy:
    """Follows the runs of non-persistent messages and the application's pace."""

    def __init__(self) -> None:
        self.size: PrefetchSize | None = None
        """The size that the prefetch should have, or None if it should be off."""
        self.is_fixed = False
        """Whether the prefetch is as large as the buffer allows, and lasts while messages arrive."""
        self.limit = FULL_PREFETCH.messages
        self.singles_remaining = FIRST_RUN
        self.break_even = 0
        """The number of messages that could be received one by one in the time that a prefetch takes to start and end."""
        self.round_trip = math.inf
        """The seconds that the fastest recent commit took."""
        self._run = self._weight = 0
        self._message_bytes = 1.0
        self._samples: deque[tuple[float, int]] = deque()
        self._received_at = self._emptied_at = self._paid_at = -math.inf

    def received(self, messages: Sequence[PlainContent], limit: int, now: float) -> None:
        """Record the result of a poll for up to `limit` messages. Only the last one may be persistent."""
        if len(messages) < limit:
            self._emptied_at = now
        if not messages:
            if now - self._received_at > 4 / QUICK_PACE:  # the time without messages says nothing about the pace
                self._samples.clear()
            return
        weight, self._received_at = min(self._weight, 256), now
        self._weight = weight + len(messages)
        self._message_bytes = (weight * self._message_bytes + sum(each.size + HEADER_BYTES for each in messages)) / self._weight
        self._run += len(messages)
        self.singles_remaining = max(0, self.singles_remaining - len(messages))
        if messages[-1].persistent:  # the next run will probably be as long as this one
            self.interrupt(LATER_RUN + self.break_even * (1 < self._run <= LATER_RUN + self.break_even))
            self._run = 0

    def interrupt(self, singles: int = FIRST_RUN) -> None:
        """End the prefetch and the batches, until this many non-persistent messages have arrived."""
        self.size, self.singles_remaining = None, max(self.singles_remaining, singles)

    def restart(self, buffer: BufferState, now: float) -> None:
        """Measure the pace anew, because the prefetch has changed."""
        self._samples = deque([(now, buffer.finished)])
        self._emptied_at = self._paid_at = now

    def update(self, buffer: BufferState, now: float, *, keeps_consumer: bool = False) -> None:
        """Set `size`. With `keeps_consumer`, a slow application does not end the prefetch."""
        samples, size = self._samples, self.size
        samples.append((now, buffer.finished))
        while len(samples) > 2 and samples[1][0] <= now - PERIOD:
            samples.popleft()
        if self.singles_remaining:
            return
        count, seconds = samples[-1][1] - samples[0][1], now - samples[0][0]
        pace, quick_pace = count / seconds if seconds else 0.0, min(QUICK_PACE, 1 / (4 * self.round_trip + 1e-9))
        self.limit = limit = max(1, min(FULL_PREFETCH.messages, buffer.window, _rounded(buffer.window_bytes / self._message_bytes)))
        wanted = self._sized(min(limit, max(FIRST_RUN, _rounded(pace * PERIOD))))
        if size is None:
            if pace >= quick_pace and (count >= FIRST_RUN or seconds >= PERIOD):
                self.size = self._sized(limit) if self.is_fixed else wanted
        elif self.is_fixed:
            self.size = size if now - self._received_at < IDLE_TIMEOUT else None
        elif size.messages > 2 * limit or not 1 / 3 < size.bytes / self._sized(size.messages).bytes < 3:
            self.size = None  # the messages have changed their size
        elif pace >= quick_pace / 2 and size.messages <= 2 * wanted.messages:
            self._paid_at = now
            # Each batch waits for a commit. Grow only if that takes a noticeable part of the time.
            if min(count, wanted.messages) >= 2 * size.messages and 20 * pace * (self.round_trip + 0.001) > size.messages:
                self.size = wanted
        elif keeps_consumer:
            self.size = size if now - self._received_at < IDLE_TIMEOUT else None
        elif now - self._emptied_at >= PERIOD or now - self._paid_at >= IDLE_TIMEOUT:
            self.size = None

    def _sized(self, messages: int) -> PrefetchSize:
        return PrefetchSize(messages, min(FULL_PREFETCH.bytes, _rounded(messages * self._message_bytes)))


def _rounded(number: float) -> int:
    """Round down to three binary digits, because each size needs a connection factory of its own."""
    shift = max(0, int(number).bit_length() - 3)
    return int(number) >> shift << shift
