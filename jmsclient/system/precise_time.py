"""Clocks with microsecond resolution, which fencing tokens need. Before Python 3.13, `time` ticks every 15.6 ms on Windows."""

from __future__ import annotations

import sys
import time

from jmsclient.clock import Clock, SystemClock


class PerformanceClock(SystemClock):
    """The system clock with the performance counter as its monotonic time."""

    deadline = Clock.deadline

    def monotonic(self) -> float:
        return time.perf_counter()


def precise(clock: Clock) -> Clock:
    """Return `clock`, or a more precise substitute on Windows. The substitute's monotonic time cannot be compared with the
    original's.
    """
    if sys.platform == "win32" and type(clock) is SystemClock:
        return PerformanceClock()
    return clock


def wall_time() -> float:
    """Return the seconds since 1970."""
    if sys.platform == "win32":
        import ctypes

        ticks = ctypes.c_uint64()  # in units of 100 ns since 1601
        ctypes.windll.kernel32.GetSystemTimePreciseAsFileTime(ctypes.byref(ticks))
        return (ticks.value - 116_444_736_000_000_000) / 1e7
    else:
        return time.time()
