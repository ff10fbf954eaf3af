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

_ENDLESS = 1e6
"""Seconds from which on a wait need not end: `poll` counts milliseconds in 32 bits."""
_local = threading.local()


class EventfdWakeup(Wakeup):
    """One waiter, any number of ringers, never the main thread. Raises OSError when made where there are too many open files."""

    __slots__ = ("_file", "_poll", "_woken")

    def __init__(self) -> None:
        self._file = -1
        if sys.platform == "linux":
            self._file = os.eventfd(0)
        self._poll = poller()
        self._poll.register(self._file, READABLE)
        self._woken = False  # and nobody has heard it yet: no need to ring again

    def wake(self) -> None:
        if not self._woken:
            self._woken = True
            os.eventfd_write(self._file, 1)  # type: ignore[attr-defined,unused-ignore]  # Linux

    def wait(self, timeout: float | None = None) -> bool:
        if timeout is not None and timeout < _ENDLESS and not self._poll.poll(max(0.0, timeout) * 1000.0):
            return False
        os.eventfd_read(self._file)  # type: ignore[attr-defined,unused-ignore]  # Linux
        self._woken = False  # whoever rings before this is seen by the waiter, which looks only now
        return True

    def __del__(self) -> None:
        if self._file >= 0:
            os.close(self._file)


def new_wakeup(clock: Clock) -> Wakeup:
    """A bell for a thread that waits by this clock, and is not the main one."""
    if type(clock) is SystemClock and hasattr(os, "eventfd"):
        with contextlib.suppress(OSError):
            return EventfdWakeup()
    return clock.wakeup()


def thread_wakeup(clock: Clock) -> Wakeup:
    """A bell for the calling thread, the same each time where that is possible: it may have been rung for something else, so
    whoever waits looks whether what it waits for is there, and goes on waiting."""
    if type(clock) is not SystemClock or threading.get_ident() == threading.main_thread().ident:
        return clock.wakeup()
    wakeup: Wakeup | None = getattr(_local, "wakeup", None)
    if wakeup is None:
        wakeup = _local.wakeup = new_wakeup(clock)
    return wakeup
