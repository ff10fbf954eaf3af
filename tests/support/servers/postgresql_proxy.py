"""A proxy that switches between PostgreSQL servers, as a load balancer does. It can also make a connection stop responding."""

from __future__ import annotations

import contextlib
import queue
import re
import socket
import threading
from dataclasses import dataclass, field
from typing import NamedTuple

_VALUES = re.compile(r"E?'(?:[^']|'')*'|\d+(?:\.\d+)?")
_LISTS = re.compile(r"\?(?:,\s*\$?\?)+")


class Step(NamedTuple):
    """A statement without its values, and the previous statement of its transaction, which distinguishes one
    COMMIT from another.
    """

    previous: str
    statement: str


@dataclass
class Silence:
    """A connection that stopped forwarding at `step` without notifying either side.

    `delivered` is true if the server received the statement.
    """

    step: Step
    delivered: bool
    given_up: threading.Event = field(default_factory=threading.Event)
    """Set when the client has closed the connection."""


class PostgresqlProxy:
    """A context manager that forwards `url` to the server at `target`, a loopback port."""

    def __init__(self, target: int) -> None:
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.url = f"postgresql://test@127.0.0.1:{self.port}/postgres"
        self._lock = threading.Lock()  # guards the target port and the attributes below
        self._armed: queue.SimpleQueue[Silence] | None = None
        self._silenced: set[tuple[Step, bool]] = set()
        self._sockets: list[socket.socket] = []

    def __enter__(self) -> PostgresqlProxy:
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()
        return self

    def __exit__(self, *_: object) -> None:
        _close(self._listener)
        self._acceptor.join(30)
        self.switch(self._target)

    def switch(self, target: int) -> None:
        """Close all connections, and forward new ones to another port."""
        with self._lock:
            self._target, sockets, self._sockets = target, self._sockets, []
        _close(*sockets)

    def silence_next(self, timeout: float) -> Silence | None:
        """Make the next connection that reaches a new step stop responding. Return None on timeout.

        A step is new until a connection has been silenced at it. Each COMMIT step is silenced twice: first after the server has
        received the statement, and then before.
        """
        self._armed = silences = queue.SimpleQueue()
        try:
            return silences.get(timeout=timeout)
        except queue.Empty:
            self._armed = None
            return None

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                server = socket.socket()
                with self._lock:
                    self._sockets += (client, server)
                    if server.connect_ex(("127.0.0.1", self._target)):
                        _close(client, server)
                        continue
                for sock in (client, server):
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                silent = threading.Event()
                for forward in (self._forward_requests, _forward_replies):
                    threading.Thread(target=forward, args=(client, server, silent), daemon=True).start()

    def _forward_requests(self, client: socket.socket, server: socket.socket, silent: threading.Event) -> None:
        previous, silence = "", None
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 20):
                if silence:
                    continue
                if statement := _statement(data):
                    silence = self._reached(Step("" if statement.startswith("BEGIN") else previous, statement))
                    previous = statement
                if silence:
                    silent.set()
                if not silence or silence.delivered:
                    server.sendall(data)
        if silence:
            silence.given_up.set()
        else:
            _close(client, server)

    def _reached(self, step: Step) -> Silence | None:
        with self._lock:
            delivered = not step.statement.endswith("COMMIT") or (step, True) not in self._silenced
            silences = self._armed
            if silences is None or (step, delivered) in self._silenced:
                return None
            self._armed = None
            self._silenced.add((step, delivered))
        silences.put(silence := Silence(step, delivered))
        return silence


def _forward_replies(client: socket.socket, server: socket.socket, silent: threading.Event) -> None:
    with contextlib.suppress(OSError):
        while data := server.recv(1 << 20):
            if not silent.is_set():
                client.sendall(data)
    if not silent.is_set():
        _close(client, server)


def _statement(data: bytes) -> str | None:
    """Return the text of a Query or Parse message without its values. A client writes each round trip in one piece."""
    if data[:1] not in (b"Q", b"P"):
        return None
    text = data[5:].split(b"\0")[data[:1] == b"P"].decode(errors="replace")
    return " ".join(_LISTS.sub("?", _VALUES.sub("?", text)).split())


def _close(*sockets: socket.socket) -> None:
    for sock in sockets:
        with contextlib.suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
        sock.close()
