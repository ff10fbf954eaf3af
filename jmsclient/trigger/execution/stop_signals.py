"""Recognises a handler that failed because a stop signal ended its subprocess.

A terminal and systemd signal all of a worker's processes, so such a failure says nothing about the message.
"""

from __future__ import annotations

import sys
from asyncio.subprocess import Process
from collections.abc import Iterator
from concurrent.futures import BrokenExecutor
from contextlib import suppress
from subprocess import CalledProcessError, CompletedProcess, Popen
from traceback import walk_tb

from jmsclient.history.failures import causes
from jmsclient.system.signals import STOPPED_EXIT_CODES

SIGNAL_DELAY = 0.25
"""Seconds by which the worker may notice a stop signal later than the end of a subprocess."""

_EXIT_CODES = {*STOPPED_EXIT_CODES, *(128 - code for code in STOPPED_EXIT_CODES if code < 0)}  # a shell reports 128 + signal


def is_from_stopped_subprocess(error: BaseException) -> bool:
    """Return whether the error, or an error behind it, comes from a subprocess that a stop signal may have ended."""
    for cause in causes(error):
        # A pool's process either dies of the signal, or returns a KeyboardInterrupt with the remote traceback as its cause.
        if isinstance(cause, BrokenExecutor) or (isinstance(cause, KeyboardInterrupt) and cause.__cause__ is not None):
            return True
        if any(_exit_code(value) in _EXIT_CODES for value in (cause, *_local_values(cause))):
            return True
    return False


def _local_values(error: BaseException) -> Iterator[object]:
    """Yield the variables of the functions that the error has ended, which may have checked an exit code themselves.

    The first frame caught the error, and may still be running on another thread.
    """
    for frame, _ in walk_tb(error.__traceback__ and error.__traceback__.tb_next):
        yield from list(frame.f_locals.values())


def _exit_code(value: object) -> object:
    kind = type(value)  # `isinstance` would evaluate a lazy proxy
    if issubclass(kind, CalledProcessError | CompletedProcess | Popen | Process):
        code = getattr(value, "returncode", None)
        return code if isinstance(code, int) else None
    processes = sys.modules.get("multiprocessing.process")
    if processes is not None and issubclass(kind, processes.BaseProcess):
        with suppress(ValueError):  # the process object is closed
            return getattr(value, "exitcode", None)
    return None
