"""An exception that a signal handler raises on the main thread at a random moment: what the tests of IF-40 have in common.

A strike that hits a finaliser, or a callback of the collector, is swallowed: Python reports it and goes on. So each is repeated
until the test says that it is over; a loop that waits for ever would otherwise never be left. The timer is also the one that bounds
the time of a test: a file that strikes marks its tests `THREAD_TIMEOUT`, so that what hangs is seen without it (`ending.py`).
"""

from __future__ import annotations

import dis
import logging
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

import pytest

from tests.support.random_cases import SHARE

THREAD_TIMEOUT = pytest.mark.timeout(120, method="thread")
IGNORE_UNRAISABLE = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
REPEAT_INTERVAL = 1.0
MIN_INTERRUPTS = 20
"""So many strikes show something."""


class SignalInterrupt(Exception):  # noqa: N818  it is what the handler raises, no error
    """Raised by the signal handler."""


def _enters_with_block(frame: FrameType) -> bool:
    """CPython 3.14 runs signal handlers between `__enter__` and the block, where an exception skips `__exit__` of any lock."""
    while frame.f_code is SignalInjector.interrupt.__code__ and frame.f_back:  # a postponed strike may interrupt the handler itself
        frame = frame.f_back
    return dis.opname[frame.f_code.co_code[frame.f_lasti - 2]] == "LOAD_SPECIAL"


class SignalInjector:
    """Strikes once it is armed; main thread only."""

    def __init__(self, min_delay: float, max_delay: float, raises: type[BaseException] = SignalInterrupt) -> None:
        self._delay_range = (min_delay, max_delay)
        self._raises = raises
        self._armed = False

    def arm(self) -> None:
        """Strike at a random moment from now, and again each second until disarmed."""
        self._armed = True
        signal.setitimer(signal.ITIMER_REAL, random.uniform(*self._delay_range), REPEAT_INTERVAL)

    def disarm(self) -> None:
        self._armed = False  # a plain store, before which no signal handler runs
        signal.setitimer(signal.ITIMER_REAL, 0)

    def interrupts_call(self, call: Callable[[], object]) -> bool:
        """Call it under fire; whether it was struck, be it at the last moment. What it raises itself is raised, without fire."""
        try:
            try:
                self.arm()
                call()
            finally:
                self.disarm()
        except self._raises:
            self.disarm()
            return True
        return False

    def interrupt(self, number: int, frame: FrameType | None) -> None:
        if frame is not None and (frame.f_code.co_filename == logging.__file__ or _enters_with_block(frame)):
            signal.setitimer(signal.ITIMER_REAL, self._delay_range[1] if self._armed else 0, REPEAT_INTERVAL)
            return  # struck in there, a lock may stay held, and later tests of this process would hang
        if self._armed and not isinstance(sys.exc_info()[1], self._raises):  # whoever has caught it is about to disarm
            raise self._raises


@contextmanager
def inject_signals(
    min_delay: float = 0.00005, max_delay: float = 0.002, raises: type[BaseException] = SignalInterrupt
) -> Iterator[SignalInjector]:
    """Strikes between `min_delay` and `max_delay` seconds after each `arm`."""
    injector = SignalInjector(min_delay, max_delay, raises)
    previous_handler = signal.signal(signal.SIGALRM, injector.interrupt)
    try:
        yield injector
    finally:
        injector.disarm()
        signal.signal(signal.SIGALRM, previous_handler)


class InjectionPeriod:
    """How long a test strikes: for its seconds, or a share of them in the quick tests; on a busy machine, which strikes less, until
    there were enough or its patience ends."""

    def __init__(self, seconds: float, max_extension: float = 30.0) -> None:
        self._deadline = time.monotonic() + seconds * SHARE
        self._extended_deadline = self._deadline + max_extension

    def is_running(self, interrupts: int, min_interrupts: int = MIN_INTERRUPTS) -> bool:
        now = time.monotonic()
        return now < self._deadline or (interrupts <= min_interrupts and now < self._extended_deadline)
