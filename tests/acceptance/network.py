"""Finds and breaks this process's own TCP connections, which include those of a Java client.

Unlike a proxy, this works with every URL, and with servers that redirect their clients to another port.
"""

import os
import socket
from contextlib import suppress


def is_connected():
    return bool(list(_connections()))


def cut():
    """End the connections without the protocol's closing handshake."""
    for connection in _connections():
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


def _connections():
    for descriptor in os.listdir("/dev/fd"):
        with suppress(OSError):  # the descriptor is not a connected socket
            candidate = socket.socket(fileno=int(descriptor))
            try:
                is_tcp = candidate.family in (socket.AF_INET, socket.AF_INET6) and candidate.type == socket.SOCK_STREAM
                if is_tcp and candidate.getpeername():
                    yield candidate
            finally:
                candidate.detach()  # the client still owns the descriptor
