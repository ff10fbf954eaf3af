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
"""Seconds that DUPS_OK gathers acknowledges at most (IF-39)."""


class AckBatcher:
    """DUPS_OK: acknowledges of one consumer that wait to go out together (IF-39). `limit` in messages. `later(due, call)` is how
    the background executor is asked to flush what is due.

    One thread adds, any thread flushes, one at a time: two would settle the same messages twice, and the provider would take the
    second for one that comes too late. A flush moves the messages to `_batch` with no call in between, so no signal handler runs
    halfway; what an interrupted flush leaves there goes out with the next one. `_arrivals` is never replaced, because without the
    GIL another thread could still append to the old list.
    """

    __slots__ = ("__weakref__", "_arrivals", "_batch", "_clock", "_flush_lock", "_flush_scheduled", "_limit", "_schedule")

    def __init__(self, limit: int, clock: Clock, schedule: Callable[[float, Callable[[], object]], None]) -> None:
        self._limit = max(1, limit)
        self._clock = clock
        self._schedule = schedule
        self._arrivals: list[Arrival] = []
        self._batch: list[Arrival] = []
        self._flush_scheduled = False
        self._flush_lock = threading.RLock()  # guards `_batch`; a signal handler may flush while its thread does

    def add(self, arrival: Arrival) -> None:
        """Acknowledge it soon: at once where the limit is reached, else within `MAX_BATCH_DELAY`."""
        self._arrivals.append(arrival)
        if len(self._arrivals) >= self._limit:
            self.flush()
        elif not self._flush_scheduled:
            self._schedule(self._clock.monotonic() + MAX_BATCH_DELAY, self._flush_on_timer)
            self._flush_scheduled = True  # after the call: struck in between, it is asked for twice, which does no harm

    def _flush_on_timer(self) -> None:
        self._flush_scheduled = False
        self.flush()

    def flush(self) -> None:
        """Hand every acknowledge over to the provider."""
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
