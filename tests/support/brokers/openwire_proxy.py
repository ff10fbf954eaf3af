"""A proxy that counts, holds back and cuts single OpenWire commands."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable

from tests.support.brokers.proxy import Direction, Proxy

TRANSACTION, TEXT_MESSAGE, RESPONSE = 7, 28, 30
"""OpenWire's numbers for these commands."""


class OpenWireProxy(Proxy):
    """Calls `on_command` with each command's direction, type and bytes, and forwards its result. None ends the connection."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.on_command: Callable[[Direction, int, bytes], bytes | None] = lambda _, __, data: data

    def _forward(self, source: socket.socket, target: socket.socket, direction: Direction) -> None:
        with contextlib.suppress(OSError), source.makefile("rb") as stream:
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (size := stream.read(4)) and (command := stream.read(int.from_bytes(size))):
                if (data := self.on_command(direction, command[0], size + command)) is None:
                    break
                target.sendall(data)
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        source.close()
