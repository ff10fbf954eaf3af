"""A TCP proxy that can drop or slow down traffic and cut connections.

The proxy uses one thread for each direction of a connection. A connection is unusable once data has been dropped, so `heal` cuts
the existing connections and forwards new connections normally.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from types import TracebackType
from typing import Literal
from urllib.parse import urlsplit

Direction = Literal["from the broker", "from the client"]
_BLOCK = 65536


class Proxy:
    """A context manager that listens on the loopback interface at `port` and forwards to the broker at `url`."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        assert parts.hostname is not None
        assert parts.port is not None
        self._broker_address = (parts.hostname, parts.port)
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._server.getsockname()[1]
        self.url = url.replace(f":{parts.port}", f":{self.port}", 1)
        """The broker's URL through the proxy."""
        self.swallowed: dict[Direction, int] = {"from the broker": 0, "from the client": 0}
        """The number of dropped bytes in each direction."""
        self.refusing = False
        """Whether to close new connections immediately, like a load balancer whose broker is down."""
        self._swallows: set[Direction] = set()
        self._bytes_per_second: float | None = None
        self._pairs: list[tuple[socket.socket, socket.socket]] = []
        self._half_open: set[socket.socket] = set()
        self._threads: list[threading.Thread] = []
        self._lock = threading.Lock()
        self._stopped = threading.Event()

    def swallow(self, *directions: Direction) -> None:
        """Silently drop all further data in these directions. The TCP connections stay open."""
        with self._lock:
            self._swallows.update(directions)

    def slow(self, bytes_per_second: float | None) -> None:
        """Limit the rate of the data from the broker. None removes the limit."""
        self._bytes_per_second = bytes_per_second

    def cut(self) -> None:
        """End every connection."""
        with self._lock:
            pairs, self._pairs = self._pairs, []
        for pair in pairs:
            for sock in pair:
                with contextlib.suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)

    def cut_clients(self) -> None:
        """End every connection without telling the broker, as a firewall that forgets its connections does."""
        with self._lock:
            self._half_open.update(broker for _, broker in self._pairs)
            clients = [client for client, _ in self._pairs]
        for client in clients:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def heal(self) -> None:
        """Cut the existing connections and forward new connections normally."""
        self.cut()
        with self._lock:
            self._swallows.clear()

    def __enter__(self) -> Proxy:
        self._start(self._accept)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._stopped.set()
        self._server.close()
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=1):
            pass  # wakes a blocked accept
        self.cut()
        for thread in self._threads:
            thread.join(5)

    def _start(self, run: object, *arguments: object) -> None:
        thread = threading.Thread(target=run, args=arguments, name="proxy", daemon=True)  # type: ignore[arg-type]
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        while not self._stopped.is_set():
            try:
                client, _ = self._server.accept()
            except OSError:
                continue
            try:
                if self.refusing:
                    raise ConnectionRefusedError
                broker = socket.create_connection(self._broker_address, timeout=10)
            except OSError:
                client.close()
                continue
            broker.settimeout(None)
            with self._lock:
                self._pairs.append((client, broker))
            self._start(self._forward, client, broker, "from the client")
            self._start(self._forward, broker, client, "from the broker")

    def _forward(self, source: socket.socket, target: socket.socket, direction: Direction) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(_BLOCK):
                rate = self._bytes_per_second
                if rate is not None and direction == "from the broker":
                    self._stopped.wait(len(data) / rate)
                with self._lock:
                    swallow = direction in self._swallows
                    self.swallowed[direction] += len(data) if swallow else 0
                if not swallow:
                    target.sendall(data)
        for sock in {source, target} - self._half_open:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        source.close()
