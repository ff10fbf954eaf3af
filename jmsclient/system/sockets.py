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
"""The seconds to wait after a failed `accept`. The connection stays pending, so an immediate retry would spin."""


class PrivateListener:
    """Accepts connections on a socket that only its owner can reach. Call `run` on a dedicated thread and `stop` from any other.

    `on_error` is called once per series of failures to accept a connection. The constructor raises OSError if another file exists
    at `path`, or if the socket cannot be created.
    """

    def __init__(self, path: Path, backlog: int, on_error: Callable[[Exception], None]) -> None:
        self._path = path
        self._on_error = on_error
        self._stopping = False
        self._acceptor = local.listen(path, backlog)
        try:
            self._wake_read, self._wake_write = socket.socketpair()
        except OSError:
            self._acceptor.close()
            path.unlink()
            raise
        disown_after_fork(self)

    def run(self, admit: Callable[[socket.socket], None], next_timeout: Callable[[], float | None] = lambda: None) -> None:
        """Accept connections until `stop` is called, and pass each to `admit`.

        `next_timeout` is called before each wait, and returns that wait's maximum duration in seconds.
        """
        reported = False
        try:
            while not self._stopping:
                try:
                    connection = self._accept(next_timeout())
                    if connection is not None:
                        admit(connection)
                        reported = False
                except (OSError, RuntimeError) as error:  # the process is out of descriptors or threads
                    if not reported:
                        self._on_error(error)
                    reported = True
                    _readable(ACCEPT_RETRY_DELAY, self._wake_read)
        finally:
            self.disown()

    def stop(self) -> None:
        """Remove the socket file and make `run` return. Idempotent."""
        if not self._stopping:
            self._stopping = True
            self._path.unlink(missing_ok=True)
            with contextlib.suppress(OSError):  # `run` has already returned and closed the socket pair
                self._wake_write.send(b".")

    def disown(self) -> None:
        """Close this process's descriptors, but keep the socket file.

        A forked child must do this, or the parent would still appear to be listening after it exits.
        """
        for sock in (self._acceptor, self._wake_read, self._wake_write):
            sock.close()

    def _accept(self, timeout: float | None) -> socket.socket | None:
        """Return the next connection, or None after a timeout, a stop request or an aborted connection."""
        if not _readable(timeout, *self._acceptor.sockets(), self._wake_read) or self._stopping:
            return None
        try:
            connection = self._acceptor.accept()
        except (BlockingIOError, ConnectionAbortedError):
            return None
        connection.setblocking(True)
        return connection


def connect_privately(path: Path, timeout: float) -> socket.socket:
    """Connect to the listener at `path`, which must belong to this user or an administrator. Raises OSError."""
    return local.connect(path, timeout)


def _readable(timeout: float | None, *sockets: socket.socket) -> bool:
    """Return whether any socket becomes readable within `timeout` seconds. Uses `poll`, which has no descriptor limit."""
    poll = poller()
    for sock in sockets:
        poll.register(sock, READABLE)
    return bool(poll.poll(None if timeout is None else math.ceil(timeout * 1000)))


def is_listening(path: Path, timeout: float) -> bool:
    """Return whether a process may still be listening at `path`."""
    if not local.is_socket(path):
        return False
    try:
        local.connect(path, timeout).close()
    except (ConnectionRefusedError, FileNotFoundError):
        return False
    except OSError:  # the listener is busy or belongs to another user
        return True
    return True


def reserve_port(listener: socket.socket) -> None:
    """Let a restarted server bind its port again at once, but never share it with a running server. Call this before `bind`."""
    if sys.platform == "win32":  # On Windows, SO_REUSEADDR would let this socket take the port from a running server.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
    else:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
