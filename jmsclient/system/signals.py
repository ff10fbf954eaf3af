"""Portable signal handling. Windows has Ctrl-C and Ctrl-Break, but no alarms, signal masks or SIGTERM from other processes."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterable

if sys.platform == "win32":
    STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
    ALARM_SIGNALS: tuple[signal.Signals, ...] = ()
    KILL_SIGNAL = signal.SIGTERM
    STOPPED_EXIT_CODES = (0xC000013A,)  # STATUS_CONTROL_C_EXIT
else:
    STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
    ALARM_SIGNALS = (signal.SIGALRM,)
    KILL_SIGNAL = signal.SIGKILL
    STOPPED_EXIT_CODES = (-signal.SIGINT, -signal.SIGTERM)


def kill_self(number: int) -> None:
    """Send a signal to this process. On Windows, exit at once with code 130."""
    os.kill(os.getpid(), 130 if sys.platform == "win32" else number)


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
