"""Provokes and inspects errors of AMQP connection attempts."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.errors import JmsClientError
from jmsclient.transport.contract import Transport
from jmsclient.transport.registry import find_backend, parse_url
from tests.support.waiting import wait_until

SECRET = "s3cret/@:%41+"
QUOTED = "s3cret%2F%40%3A%2541%2B"
TIMEOUT = 10.0


def connect(url: str, timeout: float = TIMEOUT, clock: Clock = SYSTEM_CLOCK) -> Transport:
    endpoint = parse_url(url, clock=clock)

    class Listener:
        def lost(self, error: Exception) -> None:
            raise AssertionError("nobody connected, so nothing can be lost")

    return find_backend(endpoint.scheme).connect(endpoint, Listener(), deadline=endpoint.clock.deadline(timeout))


def refused(url: str, timeout: float = TIMEOUT, clock: Clock = SYSTEM_CLOCK) -> JmsClientError:
    """Return the error of a failed connect. Assert that it is raised in time, leaves no thread and shows no password."""
    before = set(threading.enumerate())
    start = time.monotonic()
    with pytest.raises(JmsClientError) as caught:
        connect(url, timeout, clock)
    assert time.monotonic() - start < timeout + 5.0

    def leftover_threads() -> set[threading.Thread]:
        return {thread for thread in set(threading.enumerate()) - before if thread.name.startswith("jmsclient")}

    wait_until(lambda: not leftover_threads(), 20, message=leftover_threads)
    error: BaseException | None = caught.value
    while error is not None:
        assert SECRET not in repr(error)
        assert QUOTED not in repr(error)
        error = error.__cause__ or error.__context__
    return caught.value


@contextlib.contextmanager
def server(serve: Callable[[socket.socket], None]) -> Iterator[int]:
    """Listen on a free port, pass one connection to `serve`, and yield the port."""
    with socket.create_server(("127.0.0.1", 0)) as listening:

        def run() -> None:
            with contextlib.suppress(OSError):
                connection, _ = listening.accept()
                with connection:
                    serve(connection)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        yield int(listening.getsockname()[1])
    thread.join(5)


def responds_with(data: bytes, *, keep_open: bool = False) -> Callable[[socket.socket], None]:
    def serve(connection: socket.socket) -> None:
        connection.sendall(data)
        connection.settimeout(5)
        with contextlib.suppress(OSError):
            while connection.recv(4096) and keep_open:  # closing with unread data would reset the connection
                pass

    return serve
