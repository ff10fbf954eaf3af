"""Defers SIGINT and SIGTERM to the points at which a command can stop safely."""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import ExitStack
from types import FrameType
from typing import TypeVar

from jmsclient.system.signals import ALARM_SIGNALS, STOP_SIGNALS, set_alarm

T = TypeVar("T")

WRITE_TIMEOUT = 1.0
"""Seconds that a write to stdout may continue after a stop signal before it is interrupted."""


class DeferredInterrupts:
    """A context manager that defers the first SIGINT or SIGTERM. Use it on the main thread.

    The first signal raises KeyboardInterrupt only in `wait`, in a blocked `write`, or at the end of the block. A second signal
    raises it at once.
    """

    def __init__(self) -> None:
        self._signalled = False
        self._waiting = False
        self._writing = False
        self._cleanup = ExitStack()

    def __enter__(self) -> DeferredInterrupts:
        for number in ALARM_SIGNALS:
            self._install(number, self._on_alarm)
        self._cleanup.callback(self._cancel_alarm)
        for number in STOP_SIGNALS:
            # Keep an ignored signal ignored, such as SIGINT in a shell's background job.
            if signal.getsignal(number) != signal.SIG_IGN:
                self._install(number, self._on_signal)
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self._cleanup.close()
        if self._signalled and error_type is None:
            raise KeyboardInterrupt

    def wait(self, call: Callable[[float | None], T], timeout: float | None) -> T:
        """Return `call(timeout)`. Raise KeyboardInterrupt at once if a signal was deferred earlier or arrives during the call."""
        try:
            self._waiting = True
            if self._signalled:
                raise KeyboardInterrupt
            return call(timeout)
        finally:
            self._waiting = False

    def write(self, call: Callable[[str], None], text: str) -> None:
        """Run `call(text)`. Raise KeyboardInterrupt only if the call still blocks `WRITE_TIMEOUT` seconds after a signal."""
        try:
            self._writing = True
            call(text)
        finally:
            self._writing = False

    def _install(self, number: int, handler: Callable[[int, FrameType | None], None]) -> None:
        self._cleanup.callback(signal.signal, number, signal.signal(number, handler))

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        repeated, self._signalled = self._signalled, True
        if repeated or self._waiting:
            raise KeyboardInterrupt
        set_alarm(WRITE_TIMEOUT)  # The alarm repeats, because the blocking write may begin after the first alarm.

    def _on_alarm(self, number: int, frame: FrameType | None) -> None:
        if self._writing:
            raise KeyboardInterrupt

    def _cancel_alarm(self) -> None:
        if self._signalled:
            set_alarm(0)
