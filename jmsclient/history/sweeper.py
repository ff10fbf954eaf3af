"""Owns the thread that removes what is past its history_ttl from a store without an expiry of its own, read or not (TR-44).

Must not know what a history is: it calls a method now and then. It keeps no history alive: one that nobody refers to ends its
sweeper.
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
"""A pause is at least so many times as long as the sweep before it: sweeping never takes more than a twentieth of a core."""

_logger = logger_of("history")


class Sweeper:
    """Calls `sweep`, a bound method, every min(600 s, shortest history_ttl / 2) once `watch` was called. Thread-safe."""

    def __init__(self, clock: Clock, sweep: Callable[[], int]) -> None:
        self._clock = clock
        self._wakeup = wakeup = clock.wakeup()
        self._sweep = WeakMethod(sweep, lambda _: wakeup.wake())
        self._lock = threading.Lock()  # guards the start of the thread
        self._thread: threading.Thread | None = None
        self._interval = MAX_INTERVAL
        self._closed = False
        self.removed = 0
        """How many entries all sweeps so far have removed."""

    def watch(self, history_ttl: float) -> None:
        """Something was written that may live for `history_ttl` seconds. The thread starts with the first."""
        interval = max(MIN_INTERVAL, history_ttl / 2)
        thread = self._thread
        if interval >= self._interval and thread is not None and thread.is_alive():  # not alive: this is a fork's child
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
        """End the thread, after the sweep that may be running. Idempotent."""
        with self._lock:
            self._closed = True
            thread = self._thread
        self._wakeup.wake()
        if thread is not None and thread is not threading.current_thread():
            thread.join(timeout=5.0)

    @property
    def interval(self) -> float:
        """Seconds between two sweeps."""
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
            continue  # rung for a shorter interval or for the end
        sweep = method()
        if sweep is None or sweeper.closed:
            return
        try:
            sweeper.removed += sweep() or 0
        except Exception:  # the store is in trouble: whoever uses it is told by their own call
            _logger.warning("could not remove expired history entries; the sweep will be retried", exc_info=True)
        last_sweep_end = clock.monotonic()
        sweep_duration = last_sweep_end - now
        del sweep  # no reference while waiting
