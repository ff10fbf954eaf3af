"""Portable signal handling. Windows has Ctrl-C and Ctrl-Break, but no alarms, signal masks or SIGTERM from other processes."""

from __future__ import annotations

import inspect
import os
import signal
import sys
import threading
from collections.abc import Iterable
from functools import partial
from types import FrameType

if sys.platform == "win32":
    STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
    HANGUP_SIGNALS: tuple[signal.Signals, ...] = ()
    ALARM_SIGNALS: tuple[signal.Signals, ...] = ()
    STOPPED_EXIT_CODES = (0xC000013A,)  # STATUS_CONTROL_C_EXIT
else:
    STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
    HANGUP_SIGNALS = (signal.SIGHUP,)
    ALARM_SIGNALS = (signal.SIGALRM,)
    STOPPED_EXIT_CODES = (-signal.SIGINT, -signal.SIGTERM, -signal.SIGHUP)

_DELETED = object()


def kill_self(number: int) -> None:
    """Send a signal to this process. On Windows, exit at once with code 130."""
    os.kill(os.getpid(), 130 if sys.platform == "win32" else number)


def is_unhandled(number: int) -> bool:
    """Return whether the program neither ignores nor handles a signal."""
    return signal.getsignal(number) in (signal.SIG_DFL, _exit_as_if_killed)


def restore_default(number: int) -> None:
    """Let a signal end this process. The kernel never does that to PID 1 of a container, which therefore needs a handler."""
    signal.signal(number, _exit_as_if_killed if os.getpid() == 1 else signal.SIG_DFL)


def obey_signals_as_pid_1() -> None:
    """Let the stop signals end PID 1 as they end any other process."""
    if os.getpid() == 1 and threading.current_thread() is threading.main_thread():
        for number in filter(is_unhandled, (*STOP_SIGNALS, *HANGUP_SIGNALS)):
            restore_default(number)


def _exit_as_if_killed(number: int, frame: FrameType | None) -> None:
    os._exit(128 + number)


def set_alarm(interval: float) -> None:
    """Send SIGALRM to this process every `interval` seconds, or cancel the alarm if it is 0. Does nothing on Windows."""
    if sys.platform != "win32":
        signal.setitimer(signal.ITIMER_REAL, interval, interval)


def block(numbers: Iterable[int]) -> set[int]:
    """Block signals on this thread, and return those that were not blocked before."""
    blocked = set(numbers)
    if sys.platform != "win32":
        blocked -= signal.pthread_sigmask(signal.SIG_BLOCK, blocked)
    return blocked


def unblock(numbers: Iterable[int]) -> None:
    """Undo `block`."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)


def in_signal_handler() -> bool:
    """Return whether a Python signal handler is among the callers.

    Python has no API for this. A handler is recognized by its arguments, which include the frame that it interrupted. An
    installed handler also counts if it has a signal number or has deleted an argument, but not if the program simply calls it.
    """
    if threading.current_thread() is not threading.main_thread():
        return False
    installed = {
        int(number): _code_of(handler) for number in signal.valid_signals() if callable(handler := signal.getsignal(number))
    }
    frame = inspect.currentframe()
    while frame is not None and (caller := frame.f_back) is not None:
        for argument in _arguments(frame):
            is_own_number = type(argument) is int and installed.get(argument) is frame.f_code
            if argument is caller or is_own_number or (argument is _DELETED and frame.f_code in installed.values()):
                return True
        frame = caller
    return False


def _code_of(handler: object) -> object:
    while isinstance(handler, partial):
        handler = handler.func
    return getattr(handler, "__code__", None) or getattr(type(handler).__call__, "__code__", None)


def _arguments(frame: FrameType) -> list[object]:
    """Return the positional arguments of a call, unless its function cannot take the two arguments of a signal handler."""
    names, rest, _ = inspect.getargs(frame.f_code)
    if len(names) < 2 and rest is None:
        return []
    values = frame.f_locals
    extra = () if rest is None else values.get(rest)
    return [*(values.get(name, _DELETED) for name in names), *(extra if isinstance(extra, tuple) else [_DELETED])]
