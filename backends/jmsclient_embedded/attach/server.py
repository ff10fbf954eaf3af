"""Listens on FILE.sock in the process that holds a store, and gives each attaching process its own transport.

The socket file exists while the store is open and has mode 0600 from its creation. A stale socket file is replaced, because the
process that holds FILE.lock also owns the socket. If no socket can be created (the path is too long, or the file system has no
sockets), one warning is logged and everything else works.
"""

from __future__ import annotations

import logging
import socket
import threading
from pathlib import Path
from typing import Any

from jmsclient.clock import Clock, monotonic
from jmsclient.errors import StoreInUseError
from jmsclient.events import emit
from jmsclient.system.sockets import PrivateListener
from jmsclient.transport.contract import Transport
from jmsclient_embedded.attach.frames import encode
from jmsclient_embedded.attach.handshake import build_response, check_greeting
from jmsclient_embedded.attach.server_connection import GreetingHandler, LoseTransport, ServerConnection
from jmsclient_embedded.attach.values import error_to_json
from jmsclient_embedded.broker.core import Broker
from jmsclient_embedded.local.transport import EmbeddedTransport
from jmsclient_embedded.parameters import BrokerParameters

MAX_CLIENTS = 64
"""The maximum number of processes that can be attached at the same time."""
HELLO_TIMEOUT = 10.0
"""The seconds that a client has to send its greeting before it is disconnected."""
DISMISS_TIMEOUT = 2.0
_BACKLOG = 64


def socket_path(store: Path) -> Path:
    """Return the path of a store's socket, FILE.sock."""
    return store.with_name(store.name + ".sock")


def create_attach_server(broker: Broker, parameters: BrokerParameters) -> AttachServer | None:
    """Create the attach server for a broker, without starting it. Returns None if the broker has no store."""
    if parameters.store is None:
        return None

    def on_greeting(header: dict[str, Any]) -> tuple[Transport, LoseTransport, dict[str, Any]]:
        check_greeting(header, parameters)
        process = header.get("process")
        process = process if type(process) is int else None  # the process id is only displayed, so ignore an invalid id
        transport = EmbeddedTransport(
            broker, _AttachedListener(), _keep_broker_open, client_id=header.get("client_id"), process=process
        )
        return transport, transport.lose, build_response(transport.peer, transport.capabilities)

    return AttachServer(parameters.store, broker.name or "default", broker.clock, on_greeting)


class AttachServer:
    """Accepts clients on the socket of an open store. `on_greeting` admits or refuses each client. Thread-safe."""

    def __init__(self, store: Path, name: str, clock: Clock, on_greeting: GreetingHandler) -> None:
        self.path = socket_path(store)
        self._store = store
        self._name = f"jmsclient-embedded-{name}"
        self._clock = clock
        self._on_greeting = on_greeting
        self._lock = threading.Lock()  # guards `_clients`, `_closing` and the socket file
        self._clients: dict[ServerConnection, float] = {}
        self._closing = False
        self._client_count = 0
        self._listener: PrivateListener | None = None
        self._thread = threading.Thread(target=self._run, name=f"{self._name}-socket", daemon=True)

    def start(self) -> None:
        """Start listening.

        If the socket cannot be created, emit a warning instead of raising, because the store works without it.
        """
        try:
            with self._lock:
                if self._closing:
                    return
                self._listener = PrivateListener(self.path, _BACKLOG, self._report_accept_error)
        except OSError as error:
            text = f"store {str(self._store)!r} has no socket, so no other process can attach to it: {error}"
            emit("embedded", "socket_unavailable", text, level=logging.WARNING, path=str(self.path))
            return
        self._thread.start()

    def close(self, timeout: float | None) -> None:
        """Remove the socket file and disconnect all clients. Their messages are requeued before this returns.

        The wait for a client that does not read is limited by both `timeout` and DISMISS_TIMEOUT.
        """
        with self._lock:
            was_closing, self._closing = self._closing, True
            if was_closing or self._listener is None:
                return
            self._listener.stop()
        deadline = monotonic() + (DISMISS_TIMEOUT if timeout is None else min(timeout, DISMISS_TIMEOUT))
        if self._thread is not threading.current_thread():
            self._thread.join(max(0.0, deadline - monotonic()))
        with self._lock:
            clients = list(self._clients)
        for client in clients:
            client.dismiss(f"the process that held store {str(self._store)!r} has closed it")
        for client in clients:
            client.end(deadline)

    def disown(self) -> None:
        """Disable the server in a forked child, because the socket and its file belong to the parent."""
        self._closing = True

    # -- on the accepting thread -----------------------------------------------------------------------------------------

    def _run(self) -> None:
        assert self._listener is not None
        self._listener.run(self._admit, self._disconnect_overdue)

    def _report_accept_error(self, error: Exception) -> None:
        text = f"store {str(self._store)!r}: an attaching process could not be accepted: {error}"
        emit("embedded", "client_not_accepted", text, level=logging.WARNING)

    def _admit(self, sock: socket.socket) -> None:
        self._client_count += 1
        with self._lock:
            is_full = len(self._clients) >= MAX_CLIENTS
        if is_full:
            _refuse(sock, f"{MAX_CLIENTS} processes are attached to store {str(self._store)!r} already; try again later")
            return
        client = ServerConnection(
            sock,
            f"{self._name}-client-{self._client_count}",
            self._clock,
            on_greeting=self._on_greeting,
            on_closed=self._remove_client,
        )
        with self._lock:
            self._clients[client] = monotonic() + HELLO_TIMEOUT
        try:
            client.wire.start()
        except RuntimeError:
            self._remove_client(client)
            client.wire.abort()
            sock.close()
            raise

    def _disconnect_overdue(self) -> float | None:
        """Disconnect the clients whose greeting is overdue. Returns the seconds until the next greeting is due, or None."""
        now = monotonic()
        remaining_times = []
        with self._lock:
            ungreeted = [(client, greeting_deadline) for client, greeting_deadline in self._clients.items() if not client.greeted]
        for client, greeting_deadline in ungreeted:
            if greeting_deadline <= now:
                client.wire.abort()
            else:
                remaining_times.append(greeting_deadline - now)
        return min(remaining_times, default=None)

    def _remove_client(self, client: ServerConnection) -> None:
        with self._lock:
            self._clients.pop(client, None)


def _keep_broker_open(broker: Broker, deadline: float | None) -> None:
    """Leave the broker open: its lifetime depends only on the process that opened the store."""


class _AttachedListener:
    """The listener of an attached client's transport. It ignores connection loss."""

    def lost(self, error: Exception) -> None:
        """Do nothing, because the client has either exited or will detect the closed socket itself."""


def _refuse(sock: socket.socket, text: str) -> None:
    refusal: dict[str, Any] = {"refused": error_to_json(StoreInUseError(text))}
    try:
        sock.settimeout(1.0)
        sock.sendall(encode(refusal))
    except OSError:  # the client has already disconnected
        pass
    finally:
        sock.close()
