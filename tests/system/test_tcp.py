"""Tests the control over sockets that another library owns."""

import os
import socket
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from jmsclient.system import tcp
from tests.support.waiting import TIMEOUT

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="a socket is no file descriptor on Windows")


@pytest.fixture(params=["inodes", "no inodes"])
def connect(request, monkeypatch):
    """Yield a function that returns both ends of a new TCP connection."""
    if request.param == "no inodes":  # as on macOS
        monkeypatch.setattr(tcp, "os", SimpleNamespace(**vars(os) | {"fstat": lambda _: SimpleNamespace(st_ino=0)}))
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as sockets:

        def connect():
            client = sockets.enter_context(socket.create_connection(listener.getsockname()))
            server = sockets.enter_context(listener.accept()[0])
            server.settimeout(TIMEOUT)
            return client, server

        yield connect


def test_borrowed_socket_is_shut_down_but_stays_open(connect):
    client, server = connect()
    tcp.BorrowedSocket(client.fileno()).shut_down()
    assert server.recv(1) == b""
    assert client.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE) == socket.SOCK_STREAM


@posix_only
@pytest.mark.parametrize("moment", ["before the call", "during the call"])
def test_reused_descriptor_is_not_shut_down(connect, moment, monkeypatch):
    (client, _), (other, others_server) = connect(), connect()
    borrowed = tcp.BorrowedSocket(client.fileno())
    if moment == "before the call":
        os.dup2(other.fileno(), client.fileno())
    else:
        monkeypatch.setattr(socket, "dup", lambda descriptor: os.dup(os.dup2(other.fileno(), descriptor)))
    with pytest.raises(OSError, match="belongs to another file"):
        borrowed.shut_down()
    other.sendall(b"x")
    assert others_server.recv(1) == b"x"


@posix_only
def test_borrowed_socket_stays_blocking_despite_a_default_timeout(connect):
    client, _ = connect()
    socket.setdefaulttimeout(TIMEOUT)
    try:
        assert os.get_blocking(tcp.BorrowedSocket(client.fileno()).fileno())
    finally:
        socket.setdefaulttimeout(None)


@pytest.mark.parametrize("platform", ["darwin", "win32"])
def test_only_linux_limits_retransmissions(platform, monkeypatch):
    monkeypatch.setattr(tcp, "sys", SimpleNamespace(platform=platform))
    assert tcp.retransmission_limit(2) == {}
