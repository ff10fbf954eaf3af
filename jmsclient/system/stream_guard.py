"""Keeps closed or stalled standard streams from failing handlers, blocking a stop or changing the exit code.

Such a stream is pointed at the null device, so every later write succeeds, including those of the application.
"""

from __future__ import annotations

import os
import signal
import stat
import sys
import threading
from contextlib import ExitStack, suppress
from typing import ClassVar

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.system.exit_hooks import at_exit
from jmsclient.system.polling import WRITABLE, poller

STALL_TIMEOUT = 3.0
"""Seconds for which a full stream may go unread during a stop, before its output is discarded."""
POLL_MILLISECONDS = 250
_OUTPUTS = {1: "stdout", 2: "stderr"}


class StreamGuard:
    """A context manager that watches stdout and stderr. Windows cannot poll them, so there it acts only at the start and end."""

    stopping: ClassVar[bool] = False
    """Whether the process is stopping. Until then, a stalled stream blocks its writers, so that no line is lost."""

    def __enter__(self) -> None:
        StreamGuard.stopping = False
        _open_missing_streams()
        self._cleanup = ExitStack()
        if sys.platform != "win32" and threading.current_thread() is threading.main_thread():
            self._cleanup.callback(_Watcher().close)

    def __exit__(self, *exc_info: object) -> None:
        StreamGuard.stopping = True
        _flush()
        self._cleanup.close()
        at_exit(_flush, last=True)


def _open_missing_streams() -> None:
    """Open the streams that were closed at the start. A socket or database would otherwise get their numbers, and their output."""
    for descriptor, name in {0: "stdin", **_OUTPUTS}.items():
        try:
            os.fstat(descriptor)
        except OSError:
            _discard(descriptor)
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, "r+", encoding="utf-8"))  # noqa: SIM115  # stays open until the exit


def _discard(descriptor: int) -> None:
    null = os.open(os.devnull, os.O_RDWR)
    if null == descriptor:
        os.set_inheritable(null, True)
    else:
        os.dup2(null, descriptor)
        os.close(null)


def _flush() -> None:
    """Flush the streams, and discard those that fail. If Python's own last flush failed, the exit code would become 120."""
    for descriptor, name in _OUTPUTS.items():
        try:
            with suppress(AttributeError, ValueError):  # the application has removed or closed the stream
                getattr(sys, name).flush()
        except OSError:
            _discard(descriptor)


if sys.platform != "win32":
    import fcntl
    import select
    import termios

    class _Watcher:
        """A thread that discards a stream when its reader has gone, or when nobody reads it during a stop."""

        def __init__(self) -> None:
            self._closing = False
            self._wake_read, self._wake_write = os.pipe()
            self._full_since: dict[int, tuple[bytes, float]] = {}
            self._handles_signal = signal.getsignal(signal.SIGURG) == signal.SIG_DFL
            if self._handles_signal:
                signal.signal(signal.SIGURG, lambda number, frame: None)
            self._thread = threading.Thread(target=self._run, name="jmsclient-streams", daemon=True)
            self._thread.start()

        def close(self) -> None:
            """Wait until both streams have room for the process's last lines, or are discarded."""
            self._closing = True
            os.write(self._wake_write, b"x")
            self._thread.join()
            os.close(self._wake_read)
            os.close(self._wake_write)
            if self._handles_signal:
                signal.signal(signal.SIGURG, signal.SIG_DFL)

        def _run(self) -> None:
            hangups = poller()
            hangups.register(self._wake_read, select.POLLIN)
            for descriptor in _OUTPUTS:
                if not self._is_named_pipe(descriptor):  # a named pipe may get a new reader
                    hangups.register(descriptor, 0)
            while not self._closing or self._check_full_streams():
                for descriptor, events in hangups.poll(POLL_MILLISECONDS):
                    hangups.unregister(descriptor)
                    if events & (select.POLLERR | select.POLLHUP):
                        _discard(descriptor)
                if StreamGuard.stopping:
                    self._check_full_streams()

        def _is_named_pipe(self, descriptor: int) -> bool:
            status = os.fstat(descriptor)
            return stat.S_ISFIFO(status.st_mode) and status.st_dev != os.fstat(self._wake_read).st_dev

        def _check_full_streams(self) -> bool:
            """Discard the streams that have stalled. Return whether any stream was full."""
            now, earlier, self._full_since = SYSTEM_CLOCK.monotonic(), self._full_since, {}
            for descriptor in filter(_is_full, _OUTPUTS):
                backlog = _backlog(descriptor)
                earlier_backlog, since = earlier.get(descriptor, (backlog, now))
                self._full_since[descriptor] = backlog, since if backlog == earlier_backlog else now
                if now - self._full_since[descriptor][1] >= STALL_TIMEOUT:
                    _discard(descriptor)
                    _interrupt_writes()
            return bool(self._full_since)

    def _is_full(descriptor: int) -> bool:
        poll = poller()
        poll.register(descriptor, WRITABLE)
        return not poll.poll(0)

    def _backlog(descriptor: int) -> bytes:
        """Return a value that changes while a slow reader takes data from a pipe."""
        try:
            return fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4))
        except OSError:
            return b""

    def _interrupt_writes() -> None:
        """Interrupt every blocked system call. Python repeats the call, and a write then goes to the null device."""
        for thread in threading.enumerate():
            # Python does not know when a foreign thread has ended, and signalling an ended thread is undefined.
            if thread.ident is not None and not thread.name.startswith("Dummy-") and thread.is_alive():
                with suppress(OSError):
                    signal.pthread_kill(thread.ident, signal.SIGURG)
