"""Replaces a Unix socket on Windows with a TCP port on 127.0.0.1 and an address file that only its owner can read.

The file holds the port and two random keys. The client sends the first key and the listener responds with the second, so each side
proves that it can read the file. Every listener has new keys, so a program that takes over a dead listener's port gains nothing.
"""

from __future__ import annotations

import errno
import os
import secrets
import socket
import struct
from pathlib import Path
from typing import NamedTuple

from jmsclient.system.files import has_trusted_owner, open_privately
from jmsclient.system.processes import has_exited, start_time

HOST = "127.0.0.1"
KEY_BYTES = 32
MAX_PENDING = 64
"""The maximum number of connections that have not sent their key yet. If another client connects, the oldest is closed."""
_MAGIC = b"JMSSOCK1"
_FORMAT = struct.Struct(f">8sH{KEY_BYTES}s{KEY_BYTES}sQ32p")


class LoopbackAddress(NamedTuple):
    """The content of an address file."""

    port: int
    client_key: bytes
    server_key: bytes
    pid: int
    started: bytes


class LoopbackAcceptor:
    """A listening port that accepts only authenticated connections. It never blocks, so a slow client cannot delay the others."""

    def __init__(self, path: Path, backlog: int) -> None:
        if os.path.lexists(path) and not is_socket(path):
            raise OSError(f"{str(path)!r} exists and is not a socket of yours; move or remove it")
        self._pending: dict[socket.socket, bytes] = {}
        self._socket = socket.create_server((HOST, 0), backlog=max(backlog, MAX_PENDING))
        try:
            self._socket.setblocking(False)
            keys = secrets.token_bytes(KEY_BYTES), secrets.token_bytes(KEY_BYTES)
            self._address = LoopbackAddress(self._socket.getsockname()[1], *keys, os.getpid(), start_time(os.getpid()).encode())
            _write_address(path, self._address)
        except BaseException:
            self._socket.close()
            raise

    def sockets(self) -> list[socket.socket]:
        """Return the sockets to wait for before calling `accept`."""
        return [self._socket, *self._pending]

    def accept(self) -> socket.socket:
        """Return the next authenticated connection. Raises BlockingIOError if there is none yet."""
        for client in list(self._pending):
            try:
                if self._authenticate(client):
                    del self._pending[client]
                    return client
            except BlockingIOError:
                continue
            except OSError:
                self._drop(client)
        client, _ = self._socket.accept()
        client.setblocking(False)
        self._pending[client] = b""
        if len(self._pending) > MAX_PENDING:
            self._drop(next(iter(self._pending)))
        raise BlockingIOError

    def close(self) -> None:
        """Close the port and the pending connections. The address file is not deleted."""
        for sock in self.sockets():
            sock.close()

    def _authenticate(self, client: socket.socket) -> bool:
        key = self._pending[client] = _read_more(client, self._pending[client])
        if len(key) < KEY_BYTES:
            return False
        if not secrets.compare_digest(key, self._address.client_key):
            raise PermissionError("wrong key")
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.sendall(self._address.server_key)
        return True

    def _drop(self, client: socket.socket) -> None:
        del self._pending[client]
        client.close()


listen = LoopbackAcceptor


def connect(path: Path, timeout: float) -> socket.socket:
    """Connect to the listener that wrote `path`, and check its key. Raises OSError."""
    address = read_address(path)
    if has_exited(address.pid, address.started.decode()):
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"process {address.pid} has exited")
    connection = socket.create_connection((HOST, address.port), timeout)
    try:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(address.client_key)
        key = b""
        while len(key) < KEY_BYTES:
            key = _read_more(connection, key)
        if not secrets.compare_digest(key, address.server_key):
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"another program has taken port {address.port}")
    except BaseException:
        connection.close()
        raise
    return connection


def is_socket(path: Path) -> bool:
    """Return whether `path` is an address file of this user."""
    try:
        read_address(path)
    except OSError:
        return False
    return True


def read_address(path: Path) -> LoopbackAddress:
    """Read an address file. Raises OSError if it is another kind of file, or another user's."""
    with os.fdopen(open_privately(path, os.O_RDONLY), "rb") as file:
        if not has_trusted_owner(file.fileno(), path):
            raise PermissionError(f"{str(path)!r} belongs to another user; remove it")
        data = file.read(_FORMAT.size + 1)
    if len(data) != _FORMAT.size or not data.startswith(_MAGIC):
        raise OSError(f"{str(path)!r} is not a socket; check the path")
    return LoopbackAddress(*_FORMAT.unpack(data)[1:])


def _write_address(path: Path, address: LoopbackAddress) -> None:
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
    try:
        with os.fdopen(open_privately(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb") as file:
            if not has_trusted_owner(file.fileno(), temporary):
                raise OSError(f"the drive of {str(path)!r} cannot keep a file private; use a folder on an NTFS drive")
            file.write(_FORMAT.pack(_MAGIC, *address))
            file.flush()
            os.fsync(file.fileno())  # a file left empty by a power loss would not be recognized as an address file
        # Delete the old file first. While a client is reading a file, Windows can delete it but cannot replace it.
        path.unlink(missing_ok=True)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


def _read_more(peer: socket.socket, key: bytes) -> bytes:
    part = peer.recv(KEY_BYTES - len(key))
    if not part:
        raise ConnectionResetError(errno.ECONNRESET, "the connection was closed during authentication")
    return key + part
