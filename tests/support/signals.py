"""Raises an exception from a signal handler on the main thread at a random moment, for the tests of IF-40.

If the exception is raised in a finaliser or a garbage collector callback, Python reports it and continues. The signal therefore
repeats until the test disarms the injector, because an endless loop would otherwise never be interrupted.

pytest-timeout normally uses the same timer (SIGALRM). A file that injects signals must therefore mark its tests with
`THREAD_TIMEOUT`, so that `hang_watchdog.py` detects a hang without that timer.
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
"""The number of interrupts that a test must exceed to be meaningful."""


class SignalInterrupt(Exception):  # noqa: N818  # an interruption, not an error
    """Raised by the signal handler."""


def _enters_with_block(frame: FrameType) -> bool:
    """Return whether the frame is between `__enter__` and the body of a `with` statement.

    CPython 3.14 runs signal handlers at that point, and an exception there skips the `__exit__` of any lock.
    """
    # A postponed signal may interrupt the signal handler itself.
    while frame.f_code is SignalInjector.interrupt.__code__ and frame.f_back:
        frame = frame.f_back
    return dis.opname[frame.f_code.co_code[frame.f_lasti - 2]] == "LOAD_SPECIAL"


class SignalInjector:
    """Raises an exception from a SIGALRM handler while it is armed. Use it only on the main thread."""

    def __init__(self, min_delay: float, max_delay: float, raises: type[BaseException] = SignalInterrupt) -> None:
        self._delay_range = (min_delay, max_delay)
        self._raises = raises
        self._armed = False

    def arm(self) -> None:
        """Schedule an interrupt after a random delay, and repeat it every second until `disarm` is called."""
        self._armed = True
        signal.setitimer(signal.ITIMER_REAL, random.uniform(*self._delay_range), REPEAT_INTERVAL)

    def disarm(self) -> None:
        # Clear the flag first, because a signal handler can run before a call but not before a plain assignment.
        self._armed = False
        signal.setitimer(signal.ITIMER_REAL, 0)

    def interrupts_call(self, call: Callable[[], object]) -> bool:
        """Run `call` with the injector armed, and return whether it was interrupted, even at the last moment.

        An exception that `call` raises itself propagates after the injector is disarmed.
        """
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
            return  # An exception here could leave a lock held, and later tests in this process would hang.
        # Code that is already handling the exception is about to disarm the injector.
        if self._armed and not isinstance(sys.exc_info()[1], self._raises):
            raise self._raises


@contextmanager
def inject_signals(
    min_delay: float = 0.00005, max_delay: float = 0.002, raises: type[BaseException] = SignalInterrupt
) -> Iterator[SignalInjector]:
    """Yield an injector that interrupts between `min_delay` and `max_delay` seconds after each `arm`."""
    injector = SignalInjector(min_delay, max_delay, raises)
    previous_handler = signal.signal(signal.SIGALRM, injector.interrupt)
    try:
        yield injector
    finally:
        injector.disarm()
        signal.signal(signal.SIGALRM, previous_handler)


class InjectionPeriod:
    """The period during which a test injects signals: `seconds`, or a fraction of it in the quick tests.

    A busy machine produces fewer interrupts, so the period is extended by up to `max_extension` seconds until there are enough.
    """

    def __init__(self, seconds: float, max_extension: float = 30.0) -> None:
        self._deadline = time.monotonic() + seconds * SHARE
        self._extended_deadline = self._deadline + max_extension

    def is_running(self, interrupts: int, min_interrupts: int = MIN_INTERRUPTS) -> bool:
        now = time.monotonic()
        return now < self._deadline or (interrupts <= min_interrupts and now < self._extended_deadline)
