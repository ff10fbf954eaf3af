"""A server on the loopback interface that fails in a chosen way, to provoke the errors of real clients."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.support.waiting import TIMEOUT

HOST = "127.0.0.1"
RequestReader = Callable[[socket.socket], None]
"""Completes a protocol's handshake, and returns once the client's request has arrived."""


def read_request(connection: socket.socket) -> None:
    connection.recv(65536)


def read_http_request(connection: socket.socket) -> None:
    with connection.makefile("rb") as lines:
        while lines.readline().strip():
            pass


def read_redis_request(connection: socket.socket) -> None:
    while b"CLIENT" in (data := connection.recv(65536)):
        connection.sendall(b"+OK\r\n" * data.count(b"CLIENT"))


def read_postgresql_request(connection: socket.socket) -> None:
    connection.recv(65536)
    login = [(b"R", bytes(4)), (b"S", b"server_version\x0017.0\x00"), (b"K", bytes(8)), (b"Z", b"I")]
    connection.sendall(b"".join(kind + struct.pack("!i", len(body) + 4) + body for kind, body in login))
    connection.recv(65536)


def read_smtp_request(connection: socket.socket) -> None:
    connection.sendall(b"220 ready\r\n")
    connection.recv(65536)


def _serve(server: socket.socket, behaviour: str, reader: RequestReader, is_over: threading.Event) -> None:
    connection, _ = server.accept()
    with connection:
        connection.settimeout(TIMEOUT)
        (read_request if behaviour == "closes in the handshake" else reader)(connection)
        match behaviour.split():
            case ["hangs"]:
                is_over.wait(TIMEOUT)
            case ["resets"]:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            case ["cuts", "its", "answer"]:
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npa")
            case ["answers", status]:
                connection.sendall(f"HTTP/1.1 {status} Error\r\nContent-Length: 0\r\n\r\n".encode())
            case words:
                assert words[0] == "closes", behaviour


@contextmanager
def failing_server(behaviour: str, reader: RequestReader = read_request) -> Iterator[int]:
    """Yield the port of a server that fails in this way."""
    with socket.socket() as server, socket.socket() as earlier_client:
        server.bind((HOST, 0))
        port = server.getsockname()[1]
        if behaviour != "refuses":
            server.listen(0)
        if behaviour == "has a full backlog":
            earlier_client.connect((HOST, port))
        if behaviour in ("refuses", "has a full backlog", "reads nothing"):
            yield port
            return
        server.settimeout(TIMEOUT)
        is_over = threading.Event()
        thread = threading.Thread(target=_serve, args=(server, behaviour, reader, is_over))
        thread.start()
        try:
            yield port
        finally:
            is_over.set()
            thread.join()
