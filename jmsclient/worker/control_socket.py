"""A local socket on which a worker or its parent serves requests from other processes of the same user (TR-59).

Each request and each response is one line of JSON. A dedicated thread serves the requests in sequence. The socket file is created
with mode 0600 and removed when the worker stops. A stale file from a killed worker is replaced.
"""

from __future__ import annotations

import contextlib
import json
import logging
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from jmsclient.clock import monotonic
from jmsclient.errors import ConfigurationError, JmsClientError, StoreError
from jmsclient.events import emit, logger_of
from jmsclient.system.sockets import PrivateListener, connect_privately, is_listening

MAX_REQUEST_SIZE = 1024 * 1024
MAX_RESPONSE_SIZE = 64 * MAX_REQUEST_SIZE
SOCKET_TIMEOUT = 5.0
"""Seconds that a client has to send its request or read the response."""
_BACKLOG = 8
_logger = logger_of("worker")


class ControlSocket:
    """Serves a control socket, and calls `handler` with each decoded request.

    Use it as a context manager, or call `start` and `stop` once each from the same thread.
    """

    def __init__(self, path: str | Path, handler: Callable[[Any], dict[str, Any]]) -> None:
        self._path = Path(path)
        self._handler = handler
        self._listener: PrivateListener | None = None
        self._peer: socket.socket | None = None
        self._thread = threading.Thread(target=self._run, name="jmsclient-control", daemon=True)

    def start(self) -> None:
        """Start listening. Raises ConfigurationError if the socket cannot be created or another worker is using it."""
        try:
            if is_listening(self._path, SOCKET_TIMEOUT):
                raise OSError("another worker listens on it")
            self._listener = PrivateListener(self._path, _BACKLOG, self._report_accept_error)
        except OSError as error:
            raise ConfigurationError(f"control={str(self._path)!r}: cannot create the socket: {error}") from error
        self._thread.start()

    def stop(self) -> None:
        """Remove the socket file and stop the thread. Idempotent.

        This waits for a request that is being executed, but not for a request that is still being read.
        """
        listener, self._listener = self._listener, None
        if listener is None:
            return
        listener.stop()
        peer = self._peer
        if peer is not None:
            with contextlib.suppress(OSError):  # the client has already disconnected
                peer.shutdown(socket.SHUT_RD)
        if self._thread is not threading.current_thread():
            self._thread.join(2 * SOCKET_TIMEOUT)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.stop()

    def _run(self) -> None:
        if self._listener is not None:
            self._listener.run(self._serve)

    def _report_accept_error(self, error: Exception) -> None:
        text = f"control={str(self._path)!r}: cannot accept connections: {error}"
        emit("worker", "control_deaf", text, level=logging.WARNING)

    def _serve(self, peer: socket.socket) -> None:
        """Serve one request. An invalid request affects only the client that sent it."""
        self._peer = peer
        with peer:
            try:
                if self._listener is None:  # `stop` has been called
                    return
                request = _read_json_line(peer, SOCKET_TIMEOUT, MAX_REQUEST_SIZE)
                peer.settimeout(SOCKET_TIMEOUT)
                peer.sendall(json.dumps(self._respond(request)).encode() + b"\n")
            except (OSError, ValueError):  # the client sent invalid data or stopped reading, so it gets no response
                pass
            except Exception:
                _logger.exception("a request to a worker's control socket failed")
            finally:
                self._peer = None

    def _respond(self, request: Any) -> dict[str, Any]:
        try:
            return self._handler(request)
        except (ConfigurationError, StoreError) as error:
            return {"error": str(error)}
        except (KeyError, TypeError, ValueError, ArithmeticError) as error:
            return {"error": f"invalid request: {type(error).__name__}: {error}"}
        except JmsClientError as error:
            return {"error": f"{type(error).__name__}: {error}"}


def call(path: str | Path, request: dict[str, Any], timeout: float) -> dict[str, Any]:
    """Send a request to the socket at `path`, and return the response.

    Raises:
        StoreError: No valid response arrived within `timeout` seconds.
        ConfigurationError: The worker responded with an error.
    """
    try:
        with connect_privately(Path(path), min(timeout, SOCKET_TIMEOUT)) as worker:
            worker.sendall(json.dumps(request).encode() + b"\n")
            response = _read_json_line(worker, timeout, MAX_RESPONSE_SIZE)
    except (OSError, ValueError) as error:
        raise StoreError(
            f"no worker responds at {str(path)!r} ({error}); check that it was started with --control {path}"
        ) from error
    if not isinstance(response, dict):
        raise StoreError(f"the process listening at {str(path)!r} is not a jmsclient worker")
    if "error" in response:
        raise ConfigurationError(response["error"])
    return response


def _read_json_line(peer: socket.socket, timeout: float, max_size: int) -> Any:
    """Read and decode one line of JSON, which must arrive completely within `timeout` seconds.

    Raises OSError, or ValueError if the line is incomplete, too long or not valid JSON.
    """
    line = bytearray()
    deadline = monotonic() + timeout
    while not line.endswith(b"\n"):
        peer.settimeout(max(0.001, deadline - monotonic()))
        part = peer.recv(65536)
        if not part or len(line) > max_size:
            raise ValueError("the line is incomplete or too long")
        line += part
    try:
        return json.loads(line)
    except RecursionError as error:
        raise ValueError("the JSON is nested too deeply") from error
