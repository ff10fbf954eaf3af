"""Implements `attach=yes`: opens a store, or attaches to the process that already holds it.

The process that holds the store may start or exit between the attempts to open and to attach, so both are retried for a few
seconds.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from jmsclient.clock import SystemWakeup, monotonic
from jmsclient.errors import ConnectionLostError, StoreInUseError
from jmsclient.system.sockets import connect_privately
from jmsclient.transport.contract import Endpoint, Transport, TransportListener
from jmsclient_embedded.attach.client_connection import ClientConnection
from jmsclient_embedded.attach.frames import Frame, FrameReader, ProtocolError, encode
from jmsclient_embedded.attach.handshake import greeting, parse_response
from jmsclient_embedded.attach.remote import RemoteTransport
from jmsclient_embedded.attach.server import socket_path
from jmsclient_embedded.attach.values import error_from_json
from jmsclient_embedded.attach.wire import Wire
from jmsclient_embedded.parameters import parse_parameters

RETRY_TIMEOUT = 5.0
"""The seconds to keep retrying while the process that holds the store is starting or exiting."""
HELLO_TIMEOUT = 10.0
_RETRY_INTERVAL = 0.05
_READ_BUFFER_SIZE = 64 * 1024


def open_or_attach(
    endpoint: Endpoint, listener: TransportListener, open_local: Callable[[], Transport], deadline: float | None
) -> Transport:
    """Open the store in this process, or attach to the process that holds it. Raises StoreInUseError if both fail."""
    parameters = parse_parameters(endpoint.parameters)
    if not parameters.attach or parameters.store is None:
        return open_local()
    remaining = endpoint.clock.remaining(deadline)
    retry_until = monotonic() + (RETRY_TIMEOUT if remaining is None else min(RETRY_TIMEOUT, remaining))
    while True:
        try:
            return open_local()
        except StoreInUseError as error:
            in_use_error = error
        try:
            return attach(parameters.store, endpoint, listener)
        # The server is starting or exiting, or its backlog of connections is full.
        except (FileNotFoundError, ConnectionError, BlockingIOError) as error:
            if monotonic() >= retry_until:
                raise _attach_error(in_use_error, parameters.store, error) from error
        except OSError as error:
            raise _attach_error(in_use_error, parameters.store, error) from error
        SystemWakeup().wait(_RETRY_INTERVAL)


def attach(store: Path, endpoint: Endpoint, listener: TransportListener) -> RemoteTransport:
    """Connect to the process that holds `store`, perform the handshake and return the transport.

    Raises:
        OSError: No process listens on the store's socket.
        StoreInUseError, ConfigurationError, IllegalStateError: The server refused this client.
        ConnectionLostError: The server's handshake was invalid or timed out.
    """
    sock = connect_privately(socket_path(store), HELLO_TIMEOUT)
    try:
        with contextlib.suppress(ConnectionError):  # the server may have refused already; its reason is read below
            sock.sendall(encode(greeting(endpoint.parameters, endpoint.client_id, os.getpid())))
        reader = FrameReader()
        try:
            peer, capabilities = parse_response(_read_hello(sock, reader, store))
        except (ProtocolError, TimeoutError) as error:
            raise ConnectionLostError(f"the process that holds store {str(store)!r} sent an invalid handshake: {error}") from error
        sock.settimeout(None)
    except BaseException:
        sock.close()
        raise
    connection = ClientConnection(f"the process that holds store {str(store)!r}", endpoint.clock, listener.lost)
    connection.start(
        Wire(sock, "jmsclient-embedded-attached", reader=reader, on_frame=connection.on_frame, on_end=connection.on_end)
    )
    return RemoteTransport(connection, peer, capabilities)


def _read_hello(sock: socket.socket, reader: FrameReader, store: Path) -> dict[str, Any]:
    frame: Frame | None = None
    while frame is None:
        data = sock.recv(_READ_BUFFER_SIZE)
        if not data:
            raise ConnectionResetError(f"the process that holds store {str(store)!r} closed the connection")
        frame = next(reader.feed(data), None)
    if "refused" in frame.header:
        raise error_from_json(frame.header["refused"])
    hello = frame.header.get("hello")
    if not isinstance(hello, dict):
        raise ProtocolError("it sent no handshake")
    return hello


def _attach_error(in_use_error: StoreInUseError, store: Path, error: OSError) -> StoreInUseError:
    in_use_text = str(in_use_error).partition(";")[0]
    return StoreInUseError(f"{in_use_text}; attaching to it at {str(socket_path(store))!r} failed: {error.strerror or error}")
