"""Batches the acknowledgements of a DUPS_OK session (IF-39).

If a signal handler raises between two steps, the next flush completes the work.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from jmsclient.clock import Clock
from jmsclient.jms.receiving.acknowledgement import settle_by_receiver
from jmsclient.transport.contract import ACCEPT, Arrival

MAX_BATCH_DELAY = 0.05
"""The maximum seconds that a DUPS_OK session delays an acknowledgement (IF-39)."""


class AckBatcher:
    """Collects one consumer's DUPS_OK acknowledgements and sends them in batches (IF-39).

    One thread adds, and any thread may flush. A lock serialises the flushes, because two concurrent flushes would settle the same
    messages twice, and the backend would treat the second settlement as too late.

    A flush moves the messages to `_batch` without making a call, so a signal handler cannot interrupt the move. If a signal handler
    raises later in the flush, the next flush sends `_batch`. `_arrivals` is never replaced, because without the GIL another thread
    could still append to the old list.

    Args:
        limit: The number of messages that causes an immediate flush.
        clock: The source of the flush times.
        schedule: Runs a call in the background at a monotonic time.
    """

    __slots__ = ("__weakref__", "_arrivals", "_batch", "_clock", "_flush_lock", "_flush_scheduled", "_limit", "_schedule")

    def __init__(self, limit: int, clock: Clock, schedule: Callable[[float, Callable[[], object]], None]) -> None:
        self._limit = max(1, limit)
        self._clock = clock
        self._schedule = schedule
        self._arrivals: list[Arrival] = []
        self._batch: list[Arrival] = []
        self._flush_scheduled = False
        # Guards `_batch`. It is reentrant because a signal handler may flush while its own thread is flushing.
        self._flush_lock = threading.RLock()

    def add(self, arrival: Arrival) -> None:
        """Add a message to the batch, which is sent when it reaches the limit or within `MAX_BATCH_DELAY`."""
        self._arrivals.append(arrival)
        if len(self._arrivals) >= self._limit:
            self.flush()
        elif not self._flush_scheduled:
            self._schedule(self._clock.monotonic() + MAX_BATCH_DELAY, self._flush_on_timer)
            # Set the flag after scheduling. If a signal handler raises in between, the next `add` schedules a second flush, which
            # is harmless. In the opposite order, no flush might be scheduled.
            self._flush_scheduled = True

    def _flush_on_timer(self) -> None:
        self._flush_scheduled = False
        self.flush()

    def flush(self) -> None:
        """Pass all batched acknowledgements to the transport."""
        with self._flush_lock:
            self._flush()

    def _flush(self) -> None:
        while self._arrivals or self._batch:
            count = len(self._arrivals)
            if not self._batch:
                self._batch = self._arrivals[:count]
                del self._arrivals[:count]
            batch = self._batch
            if batch:
                settle_by_receiver(batch, ACCEPT)
                if self._batch is batch:
                    self._batch = []

    def __len__(self) -> int:
        return len(self._arrivals) + len(self._batch)
