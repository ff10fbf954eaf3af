"""A clock that a test advances manually (IF-1 to IF-3).

A waiting thread polls the manual time every millisecond of real time. `advance` therefore needs no list of waiters, and an
interrupted waiter leaves no state behind.
"""

from __future__ import annotations

import threading

from jmsclient.clock import MAX_WAIT, Clock, Duration, Wakeup, to_seconds

POLL_INTERVAL = 0.001
"""Seconds of real time between a waiting thread's checks of the clock."""


class ManualClock(Clock):
    """A thread-safe clock that moves only when the test advances it.

    Args:
        monotonic: The initial monotonic time in seconds.
        wall: The initial wall time in Unix seconds.
    """

    def __init__(self, *, monotonic: float = 1000.0, wall: float = 1_700_000_000.0) -> None:
        self._lock = threading.Lock()  # guards the two times and the number of waiters; never held while waiting
        self._monotonic = monotonic
        self._wall = wall
        self._waiters = 0

    def monotonic(self) -> float:
        """Read the monotonic clock.

        Returns:
            The time in seconds.
        """
        return self._monotonic

    def wall(self) -> float:
        """Read the wall clock.

        Returns:
            The time in Unix seconds.
        """
        return self._wall

    def wakeup(self) -> Wakeup:
        return ManualWakeup(self)

    def advance(self, seconds: Duration) -> None:
        """Advance both clocks.

        Args:
            seconds: The time that passes.

        Raises:
            ValueError: `seconds` is negative or NaN.
        """
        seconds = to_seconds(seconds)
        if not seconds >= 0:
            raise ValueError(f"advance({seconds!r}): expected seconds >= 0; jump_wall moves the wall clock back")
        with self._lock:
            self._monotonic += seconds
            self._wall += seconds

    def jump_wall(self, seconds: Duration) -> None:
        """Adjust only the wall clock.

        Args:
            seconds: The offset, which may be negative.
        """
        with self._lock:
            self._wall += to_seconds(seconds)

    @property
    def waiters(self) -> int:
        """The number of threads in a timed wait, which `advance` can wake."""
        return self._waiters

    def _count_waiters(self, change: int) -> None:
        with self._lock:
            self._waiters += change


class ManualWakeup(Wakeup):
    """A wakeup whose timeouts expire when its `ManualClock` is advanced."""

    __slots__ = ("_clock", "_lock")

    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._lock.acquire()

    def wake(self) -> None:
        try:
            self._lock.release()
        except RuntimeError:  # a wakeup is already pending
            pass

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is None or timeout > MAX_WAIT:
            return self._lock.acquire()
        if timeout <= 0:
            return self._lock.acquire(blocking=False)
        deadline = self._clock.monotonic() + timeout
        self._clock._count_waiters(1)
        try:
            while not self._lock.acquire(timeout=POLL_INTERVAL):
                if self._clock.monotonic() >= deadline:
                    return self._lock.acquire(blocking=False)
            return True
        finally:
            self._clock._count_waiters(-1)
