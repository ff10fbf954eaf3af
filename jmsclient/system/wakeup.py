"""A faster `Wakeup` that uses `eventfd` where available.

Unlike a lock, its system call releases the GIL, so the woken thread runs at once. Use it only with the system clock, and
never on the main thread, whose waits must handle signals.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading

from jmsclient.clock import Clock, SystemClock, Wakeup
from jmsclient.system.polling import READABLE, poller

_MAX_POLL_TIMEOUT = 1e6
"""Timeouts of at least this many seconds are treated as unlimited, because `poll` takes milliseconds as a 32-bit integer."""
_local = threading.local()


class EventfdWakeup(Wakeup):
    """A wakeup for one waiting thread, which must not be the main thread. Any thread may call `wake`.

    The constructor raises OSError if the process has too many open files.
    """

    __slots__ = ("_file", "_poll", "_woken")

    def __init__(self) -> None:
        self._file = -1
        if sys.platform == "linux":
            self._file = os.eventfd(0)
        self._poll = poller()
        self._poll.register(self._file, READABLE)
        self._woken = False  # True while a wakeup is pending, so that `wake` can skip the system call

    def wake(self) -> None:
        if not self._woken:
            self._woken = True
            os.eventfd_write(self._file, 1)  # type: ignore[attr-defined,unused-ignore]  # Linux only

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is not None and timeout < _MAX_POLL_TIMEOUT and not self._poll.poll(max(0.0, timeout) * 1000.0):
            return False
        os.read(self._file, 8)  # unlike `eventfd_read`, this resumes after a signal
        # If another thread calls `wake` between the read above and this reset, it finds `_woken` still set and writes nothing. That
        # wakeup is not lost, because the caller checks its condition after `wait` returns.
        self._woken = False
        return True

    def __del__(self) -> None:
        if self._file >= 0:
            os.close(self._file)


def new_wakeup(clock: Clock) -> Wakeup:
    """Return the fastest available wakeup for `clock`. It must not be used to wait on the main thread."""
    if type(clock) is SystemClock and hasattr(os, "eventfd"):
        with contextlib.suppress(OSError):
            return EventfdWakeup()
    return clock.wakeup()


def thread_wakeup(clock: Clock) -> Wakeup:
    """Return a wakeup for the calling thread, reusing the same object if possible.

    A reused wakeup may have been woken for an earlier wait, so the caller must check its condition in a loop.
    """
    if type(clock) is not SystemClock or threading.get_ident() == threading.main_thread().ident:
        return clock.wakeup()
    wakeup: Wakeup | None = getattr(_local, "wakeup", None)
    if wakeup is None:
        wakeup = _local.wakeup = new_wakeup(clock)
    return wakeup
