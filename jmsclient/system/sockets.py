"""Local sockets that only their owner can reach. The listener survives running out of descriptors or threads (TR-59)."""

from __future__ import annotations

import contextlib
import math
import socket
import sys
from collections.abc import Callable
from pathlib import Path

from jmsclient.system.fork import disown_after_fork
from jmsclient.system.polling import READABLE, poller

if sys.platform == "win32":
    from jmsclient.system import loopback as local
else:
    from jmsclient.system import unix_sockets as local

ACCEPT_RETRY_DELAY = 1.0
"""Seconds until whoever could not be let in is tried again: the system says at once, and without an end, that they wait."""


class PrivateListener:
    """`run` on a thread of its own, `stop` from any other. `trouble` is called with why nobody can be let in, once however long
    it lasts.

    Raises OSError where something else is at `path`, or no such socket can be made."""

    def __init__(self, path: Path, backlog: int, trouble: Callable[[Exception], None]) -> None:
        self._path = path
        self._trouble = trouble
        self._ending = False
        self._acceptor = local.listen(path, backlog)
        try:
            self._wake_read, self._wake_write = socket.socketpair()
        except OSError:
            self._acceptor.close()
            path.unlink()
            raise
        disown_after_fork(self)

    def run(self, admit: Callable[[socket.socket], None], due: Callable[[], float | None] = lambda: None) -> None:
        """Until `stop`: call `admit` with each that comes, and `due` before each wait, which lasts as many seconds at most."""
        told = False
        try:
            while not self._ending:
                try:
                    connected = self._next(due())
                    if connected is not None:
                        admit(connected)
                        told = False
                except (OSError, RuntimeError) as error:  # there is no free descriptor, or no free thread
                    if not told:
                        self._trouble(error)
                    told = True
                    _readable(ACCEPT_RETRY_DELAY, self._wake_read)
        finally:
            self.disown()

    def stop(self) -> None:
        """Remove the file and have `run` return. Idempotent."""
        if not self._ending:
            self._ending = True
            self._path.unlink(missing_ok=True)
            with contextlib.suppress(OSError):  # it has returned by itself
                self._wake_write.send(b".")

    def disown(self) -> None:
        """Close what this process has of the socket; in the child of a fork the file is the parent's, which would seem to live
        on."""
        for one in (self._acceptor, self._wake_read, self._wake_write):
            one.close()

    def _next(self, timeout: float | None) -> socket.socket | None:
        """None: nobody in time, or who came has left again."""
        if not _readable(timeout, *self._acceptor.sockets(), self._wake_read) or self._ending:
            return None
        try:
            connected = self._acceptor.accept()
        except (BlockingIOError, ConnectionAbortedError):
            return None
        connected.setblocking(True)
        return connected


def connect_privately(path: Path, timeout: float) -> socket.socket:
    """Connect to the listener at `path`, which must belong to this user or an administrator. Raises OSError."""
    return local.connect(path, timeout)


def _readable(timeout: float | None, *sockets: socket.socket) -> bool:
    """Whether one of them can be read in time. Not by `select`, which knows the first 1,024 files of a process only."""
    poll = poller()
    for one in sockets:
        poll.register(one, READABLE)
    return bool(poll.poll(None if timeout is None else math.ceil(timeout * 1000)))


def is_listening(path: Path, timeout: float) -> bool:
    """Return whether a process may still be listening at `path`."""
    if not local.is_socket(path):
        return False
    try:
        local.connect(path, timeout).close()
    except (ConnectionRefusedError, FileNotFoundError):
        return False
    except OSError:  # it is busy, or another user's
        return True
    return True


def reserve_port(listener: socket.socket) -> None:
    """Before `bind`: let a restarted server have its port again at once, but never share it with a running one."""
    if sys.platform == "win32":  # SO_REUSEADDR would take the port from a running server
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
    else:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
