"""Measures the time for which a handler call waits for the history, which does not count towards its `timeout`."""

from __future__ import annotations

import threading

from jmsclient.clock import Clock


class WaitTimer:
    """Adds up the time spent in its `with` blocks. Blocks that overlap count once. Thread-safe."""

    __slots__ = ("_clock", "_ended_seconds", "_lock", "_since", "_waiters")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()  # guards the other attributes
        self._waiters = 0
        self._since = 0.0
        self._ended_seconds = 0.0

    def __enter__(self) -> None:
        with self._lock:
            if not self._waiters:
                self._since = self._clock.monotonic()
            self._waiters += 1

    def __exit__(self, *error: object) -> None:
        with self._lock:
            self._waiters -= 1
            if not self._waiters:
                self._ended_seconds += self._clock.monotonic() - self._since

    @property
    def is_waiting(self) -> bool:
        return self._waiters > 0

    def seconds(self, now: float) -> float:
        """Return the time waited so far, including a wait that has not ended."""
        with self._lock:
            return self._ended_seconds + (max(0.0, now - self._since) if self._waiters else 0.0)
