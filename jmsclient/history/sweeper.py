"""The thread that periodically removes expired entries from a store that does not expire them itself (TR-44).

The sweeper references its history weakly, so the thread ends when the history is garbage collected.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from weakref import WeakMethod

from jmsclient.clock import Clock, Wakeup
from jmsclient.events import logger_of

MAX_INTERVAL = 600.0
MIN_INTERVAL = 0.05
PAUSE_FACTOR = 20
"""The minimum ratio of a pause to the duration of the previous sweep, so that sweeping uses at most 5 % of a core."""

_logger = logger_of("history")


class Sweeper:
    """Calls the bound method `sweep` periodically, from the first call of `watch`. Thread-safe.

    The interval is half of the shortest `history_ttl`, and at most MAX_INTERVAL.
    """

    def __init__(self, clock: Clock, sweep: Callable[[], int]) -> None:
        self._clock = clock
        self._wakeup = wakeup = clock.wakeup()
        self._sweep = WeakMethod(sweep, lambda _: wakeup.wake())
        self._lock = threading.Lock()  # guards the start of the thread
        self._thread: threading.Thread | None = None
        self._interval = MAX_INTERVAL
        self._closed = False
        self.removed = 0
        """The total number of entries that the sweeps have removed."""

    def watch(self, history_ttl: float) -> None:
        """Start the thread if needed, and adapt the interval to a new entry that expires in `history_ttl` seconds."""
        interval = max(MIN_INTERVAL, history_ttl / 2)
        thread = self._thread
        # The thread is dead in a forked child, which must start a new thread.
        if interval >= self._interval and thread is not None and thread.is_alive():
            return
        with self._lock:
            self._interval = min(interval, self._interval)
            if not self._closed and (self._thread is None or not self._thread.is_alive()):
                self._thread = threading.Thread(
                    target=_run, args=(self, self._clock, self._wakeup, self._sweep), name="jmsclient-history-sweeper", daemon=True
                )
                self._thread.start()
        self._wakeup.wake()

    def close(self) -> None:
        """Stop the thread, waiting for a sweep in progress. Idempotent."""
        with self._lock:
            self._closed = True
            thread = self._thread
        self._wakeup.wake()
        if thread is not None and thread is not threading.current_thread():
            thread.join(timeout=5.0)

    @property
    def interval(self) -> float:
        """The seconds between two sweeps."""
        return self._interval

    @property
    def closed(self) -> bool:
        return self._closed


def _run(sweeper: Sweeper, clock: Clock, wakeup: Wakeup, method: WeakMethod[Callable[[], int]]) -> None:
    last_sweep_end = clock.monotonic()
    sweep_duration = 0.0
    while not sweeper.closed:
        pause = max(sweeper.interval, sweep_duration * PAUSE_FACTOR)
        wakeup.wait(max(0.0, last_sweep_end + pause - clock.monotonic()))
        now = clock.monotonic()
        if now < last_sweep_end + pause and method() is not None:
            continue  # woken early, because the interval has changed or the sweeper was closed
        sweep = method()
        if sweep is None or sweeper.closed:
            return
        try:
            sweeper.removed += sweep() or 0
        except Exception:  # only log the error, because callers of the history get their own errors from a failing store
            _logger.warning("could not remove expired history entries; the sweep will be retried", exc_info=True)
        last_sweep_end = clock.monotonic()
        sweep_duration = last_sweep_end - now
        del sweep  # do not keep the history alive while waiting
