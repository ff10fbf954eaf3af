"""Tests detecting a TLS mismatch before the timeout, when the broker sends nothing in response to the wrong protocol."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Iterator

import pytest

import jmsclient
from jmsclient.errors import ConfigurationError, RequestTimeoutError
from tests.support.waiting import TIMEOUT

HELLO, ALERT = b"\x16\x03", b"\x15\x03\x03\x00\x02\x02\x28"
SASL_HEADER = b"AMQP\x03\x01\x00\x00"


@contextlib.contextmanager
def selective_server(understood: bytes, answer: bytes) -> Iterator[int]:
    """Yield the port of a server that sends `answer` only if the client's first bytes start with `understood`."""

    def handle(connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            if connection.recv(4096).startswith(understood):
                connection.sendall(answer)
            while connection.recv(4096):
                pass

    def serve() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=handle, args=(listening.accept()[0],), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listening:
        threading.Thread(target=serve, daemon=True).start()
        yield int(listening.getsockname()[1])
        listening.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize(
    ("scheme", "understood", "answer", "fix"),
    [("amqp", HELLO, ALERT, "write the URL as amqps://"), ("amqps", SASL_HEADER, SASL_HEADER, "write amqp://")],
)
@pytest.mark.slow_except(1)
def test_tls_mismatch_on_silent_port_is_detected_before_timeout(scheme: str, understood: bytes, answer: bytes, fix: str) -> None:
    with selective_server(understood, answer) as port:
        began = time.monotonic()
        with pytest.raises(ConfigurationError, match=fix):
            jmsclient.connect(f"{scheme}://user:secret@127.0.0.1:{port}", request_timeout=TIMEOUT)
        assert time.monotonic() - began < TIMEOUT / 2


@pytest.mark.parametrize("scheme", ["amqp", "amqps"])
@pytest.mark.slow
def test_port_that_ignores_tls_and_amqp_times_out(scheme: str) -> None:
    with selective_server(b"HELO", b"") as port, pytest.raises(RequestTimeoutError, match=r"127\.0\.0\.1"):
        jmsclient.connect(f"{scheme}://user:secret@127.0.0.1:{port}", request_timeout=2.5)
