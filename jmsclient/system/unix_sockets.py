"""Unix sockets with mode 0600. Windows uses `loopback` instead."""

from __future__ import annotations

import os
import socket
import stat
import struct
import sys
from pathlib import Path

assert sys.platform != "win32"

_CREDENTIALS = struct.Struct("3i")  # the layout of SO_PEERCRED: process id, user id and group id


class UnixAcceptor:
    """A listening socket that never blocks."""

    def __init__(self, path: Path, backlog: int) -> None:
        self._socket = _listen(path, backlog)

    def sockets(self) -> list[socket.socket]:
        """Return the sockets to wait for before calling `accept`."""
        return [self._socket]

    def accept(self) -> socket.socket:
        """Return the next connection. Raises BlockingIOError if there is none."""
        return self._socket.accept()[0]

    def close(self) -> None:
        """Close the socket. Its file is not deleted."""
        self._socket.close()


listen = UnixAcceptor


def is_socket(path: Path) -> bool:
    """Return whether `path` is a socket."""
    return path.is_socket()


def connect(path: Path, timeout: float) -> socket.socket:
    """Connect to the socket at `path`. Raises OSError.

    On Linux, the listener must belong to this user or root, because another user could have put a socket at that path.
    """
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.settimeout(timeout)
        connection.connect(str(path))
        if sys.platform == "linux":
            _, user, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
            if user not in (0, os.geteuid()) and os.geteuid() != 0:
                raise PermissionError(f"another user ({user}) is listening on {str(path)!r}; remove that socket")
    except BaseException:
        connection.close()
        raise
    return connection


def _listen(path: Path, backlog: int) -> socket.socket:
    """Create a listening socket with mode 0600, replacing any existing socket at `path`."""
    if os.path.lexists(path) and not stat.S_ISSOCK(path.lstat().st_mode):
        raise OSError(f"{str(path)!r} exists and is not a socket; move or remove it")
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        path.unlink(missing_ok=True)
        _bind(listener, path)
        listener.listen(backlog)
        listener.setblocking(False)
    except BaseException:
        listener.close()
        raise
    return listener


def _bind(listener: socket.socket, path: Path) -> None:
    """Bind the socket so that its file has mode 0600.

    On Linux, the file inherits the socket's mode. Other systems need the umask, which briefly affects the whole process.
    """
    try:
        os.fchmod(listener.fileno(), 0o600)
    except OSError:
        previous_umask = os.umask(0o177)
        try:
            listener.bind(str(path))
        finally:
            os.umask(previous_umask)
    else:
        listener.bind(str(path))
    mode = stat.S_IMODE(path.stat().st_mode)
    if mode & 0o077:
        path.unlink()
        raise OSError(f"this platform gives {str(path)!r} the mode {mode:o} instead of 600")
