"""Tests the worker's HTTP server: its listening address, and its timeouts and limits for untrusted clients (OP-1)."""

from __future__ import annotations

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.web.server import HttpServer
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n"


async def yes_app(scope: Any, receive: Any, send: Any) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"3")]})
    await send({"type": "http.response.body", "body": b"yes"})


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[HttpServer]:
    monkeypatch.setattr("jmsclient.web.server.IDLE_TIMEOUT", 0.1)
    client = HttpServer("0", yes_app)
    client.start()
    yield client
    client.stop()
    client.stop()


def connect_to(server: HttpServer) -> socket.socket:
    return socket.create_connection(("127.0.0.1", int(server.url.rpartition(":")[2])), timeout=30)


def exchange(server: HttpServer, request: bytes) -> bytes:
    """Send a request and return all bytes received until the server closes the connection."""
    with connect_to(server) as client:
        client.sendall(request)
        received = b""
        try:
            while part := client.recv(65536):
                received += part
        except ConnectionResetError:
            pass
        return received


@pytest.mark.rule("OP-1")
@pytest.mark.parametrize(
    ("request_", "prefix"),
    [
        (b"", b""),
        (b"GET / HT", b""),
        (REQUEST, b""),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"HTTP/1.1 400"),
        (b"no request\r\n\r\n", b"HTTP/1.1 400"),
        (b"GET /" + b"x" * 200_000, b"HTTP/1.1 400"),
        (REQUEST + b"Content-Length: 999999\r\n\r\nhalf", b"HTTP/1.1 200"),
        (REQUEST + b"\r\nGET", b"HTTP/1.1 200"),
    ],
    ids=["nothing", "half a line", "half a request", "TLS", "rubbish", "endless", "half a body", "half of the next one"],
)
@pytest.mark.slow_except(2)
def test_malformed_request_is_closed_and_other_clients_are_served(
    server: HttpServer, caplog: pytest.LogCaptureFixture, request_: bytes, prefix: bytes
) -> None:
    assert exchange(server, request_).startswith(prefix)
    assert exchange(server, REQUEST + b"Connection: close\r\n\r\n").endswith(b"yes")
    assert caplog.records == []  # an untrusted client cannot fill the log


@pytest.mark.rule("OP-1")
def test_oldest_idle_connection_is_closed_at_the_limit(server: HttpServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.web.server.IDLE_TIMEOUT", 60.0)
    monkeypatch.setattr("jmsclient.web.server.MAX_CONNECTIONS", 3)
    idle = [connect_to(server) for _ in range(4)]
    with idle[0] as first:
        try:
            assert first.recv(1) == b""
        except ConnectionResetError:
            pass
    assert exchange(server, REQUEST + b"Connection: close\r\n\r\n").endswith(b"yes")
    for client in idle:
        client.close()


@pytest.mark.rule("OP-1")
def test_burst_of_connections_keeps_the_limit(server: HttpServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.web.server.IDLE_TIMEOUT", 600.0)
    monkeypatch.setattr("jmsclient.web.server.MAX_CONNECTIONS", 3)
    with ExitStack() as stack:
        clients = [stack.enter_context(connect_to(server)) for _ in range(60)]
        wait_until(lambda: len(select.select(clients, [], [], 0)[0]) == 57)  # a closed connection is readable


@pytest.mark.parametrize(
    "address", ["", "here", "host:", ":8161", "1:2:3", "::1:8161", "127.0.0.1:99999", "no.such.host.invalid:1"]
)
def test_invalid_listen_address_is_refused(address: str) -> None:
    with pytest.raises(ConfigurationError, match="--http"):
        HttpServer(address, yes_app)


def test_port_is_refused_while_used_and_free_after_stop(server: HttpServer) -> None:
    address = server.url.removeprefix("http://")
    with pytest.raises(ConfigurationError, match=r"Address already in use; give another port"):
        HttpServer(address, yes_app)
    with connect_to(server):  # closing this connection leaves the port in TIME_WAIT
        server.stop()
    HttpServer(address, yes_app).stop()


def test_forked_child_does_not_keep_the_port_open(tmp_path: Path) -> None:
    program = """
import os, signal
from jmsclient.web.server import HttpServer

server = HttpServer("0", None)
lives, says = os.pipe()
child = os.fork()
if not child:
    os.write(says, b".")
    signal.pause()
os.read(lives, 1)
server.stop()
try:
    HttpServer(server.url.removeprefix("http://"), None).stop()
finally:
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
print("free")
"""
    result = run_python("-c", program, folder=tmp_path)
    assert result.stdout == "free\n", result.stderr


@pytest.mark.rule("OP-9")
def test_server_sends_date_header(server: HttpServer) -> None:
    assert b"\r\ndate: " in exchange(server, REQUEST + b"Connection: close\r\n\r\n")
