"""Serves an ASGI application on its own thread, because the worker needs the main thread for signals (OP-1).

The socket is open from before the worker starts until it has stopped. Connections that send no complete request are closed, as
is the oldest when there are too many, so clients cannot exhaust the worker's file descriptors.
"""

from __future__ import annotations

import asyncio
import re
import socket
import threading
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from email.utils import formatdate
from typing import Any, Self

from uvicorn import Config, Server
from uvicorn.protocols.http.h11_impl import H11Protocol

from jmsclient.errors import ConfigurationError
from jmsclient.system.fork import disown_after_fork
from jmsclient.system.sockets import reserve_port

IDLE_TIMEOUT = 10.0
"""Seconds that a client has for a request, and for the next one."""
MAX_CONNECTIONS = 100
BACKLOG = 128
CLOSE_TIMEOUT = 2
"""Seconds that answers under way have when the worker has ended."""
_ADDRESS = re.compile(r"(?:(?:\[(?P<v6>[0-9a-fA-F:.%\w]+)\]|(?P<host>[^:\[\]]+)):)?(?P<port>[0-9]{1,5})")


class HttpServer:
    """Listens from the moment it is made, so that what comes before `start` waits; `stop` once. Raises ConfigurationError where it
    cannot listen at `where` (`HOST:PORT`, or a port on loopback; port 0 for a free one)."""

    def __init__(self, address: str, application: Any) -> None:
        self._socket = _listen(address)
        host, port = self._socket.getsockname()[:2]
        self.url = f"http://{f'[{host}]' if ':' in host else host}:{port}"
        config = Config(
            application,
            http=_IdleTimeoutProtocol,
            loop="asyncio",
            ws="none",
            lifespan="off",
            interface="asgi3",
            log_config=None,
            log_level="error",  # else every stranger who sends rubbish writes into the log
            access_log=False,
            proxy_headers=False,
            server_header=False,
            timeout_graceful_shutdown=CLOSE_TIMEOUT,
        )
        self._server = _EventDrivenServer(config)
        self._thread = threading.Thread(target=self._server.run, args=([self._socket],), name="jmsclient-http", daemon=True)
        disown_after_fork(self)

    def start(self) -> None:
        """Begin to answer."""
        self._thread.start()

    def stop(self) -> None:
        """Answer nobody any more. Idempotent."""
        self._server.request_stop()
        if self._thread.ident is not None:
            self._thread.join(CLOSE_TIMEOUT + 2.0)
        self._socket.close()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    def disown(self) -> None:
        """Close what a fork's child has of the socket: the port would seem to be in use while that lives."""
        self._socket.close()


class _EventDrivenServer(Server):
    """Sleeps until somebody connects. Uvicorn's own loop wakes ten times a second, and takes the interpreter from the handlers."""

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._stop_requested: Future[None] = Future()

    def run(self, sockets: list[socket.socket] | None = None) -> None:
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:  # Windows' default loop has no remove_reader
            runner.run(self.serve(sockets))

    async def main_loop(self) -> None:
        await asyncio.wrap_future(self._stop_requested)
        for server in self.servers:
            asyncio.get_running_loop().remove_reader(server.sockets[0])
        await asyncio.sleep(0.01)  # asyncio leaks a connection that it has accepted, and not yet set up, when its server closes

    def request_stop(self) -> None:
        """From any thread; idempotent."""
        with suppress(InvalidStateError):
            self._stop_requested.set_result(None)


class _IdleTimeoutProtocol(H11Protocol):
    """One connection."""

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.connected_at = self.loop.time()
        self.loop.call_later(IDLE_TIMEOUT, self._close_if_idle, None)
        if len(self.connections) > MAX_CONNECTIONS:
            min(self.connections, key=lambda connection: connection.connected_at).transport.abort()

    def data_received(self, data: bytes) -> None:
        self.server_state.default_headers = [(b"date", formatdate(usegmt=True).encode())]  # no loop keeps it up to date
        super().data_received(data)

    def _close_if_idle(self, previous_cycle: Any) -> None:
        """End it where no request has come since the last look, and none is being answered. `previous_cycle`: the last one then."""
        cycle: Any = self.cycle
        if self.transport.is_closing():
            return
        if cycle is previous_cycle and (cycle is None or cycle.response_complete):
            self.transport.abort()
        else:
            self.loop.call_later(IDLE_TIMEOUT, self._close_if_idle, cycle)


def _listen(bind_address: str) -> socket.socket:
    match = _ADDRESS.fullmatch(bind_address)
    if match is None or int(match["port"]) > 65535:
        raise ConfigurationError(
            f"--http {bind_address!r}: expected HOST:PORT, such as 0.0.0.0:8161, or a port to bind on 127.0.0.1"
        )
    host = match["v6"] or match["host"] or "127.0.0.1"
    listener: socket.socket | None = None
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(host, int(match["port"]), type=socket.SOCK_STREAM)[0]
        listener = socket.socket(family, kind, protocol)
        reserve_port(listener)
        listener.bind(address)
        listener.listen(BACKLOG)
    except OSError as error:
        if listener is not None:
            listener.close()
        raise ConfigurationError(
            f"--http {bind_address!r}: cannot listen on this address: {error.strerror}; give another port"
        ) from error
    return listener
