"""The replacement for Unix sockets on Windows. Its protocol is tested on every platform."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.system import loopback, sockets
from jmsclient.worker.control_socket import ControlSocket, call


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(sockets, "local", loopback)
    return tmp_path / "worker.sock"


def connect_without_key(path):
    return socket.create_connection((loopback.HOST, loopback.read_address(path).port), 30)


@pytest.mark.parametrize("key", [b"", b"x" * 5, bytes(loopback.KEY_BYTES)], ids=["none", "short", "wrong"])
def test_client_without_the_key_is_not_served(path, key):
    requests = []
    with ControlSocket(path, requests.append), connect_without_key(path) as client, suppress(OSError):
        client.sendall(key + b"{}\n")
        client.shutdown(socket.SHUT_WR)
        assert client.recv(100) == b""
    assert requests == []


def test_idle_clients_are_limited_and_do_not_block_others(path, monkeypatch):
    monkeypatch.setattr(loopback, "MAX_PENDING", 3)
    with ControlSocket(path, dict), ExitStack() as stack:
        silent = [stack.enter_context(connect_without_key(path)) for _ in range(4)]
        assert silent[0].recv(1) == b""
        assert call(path, {"a": 1}, 30) == {"a": 1}
    assert list(path.parent.iterdir()) == []


def test_another_program_on_the_port_is_refused(path):
    with closing(loopback.listen(path, 1)) as acceptor, ThreadPoolExecutor() as pool:
        (port,) = acceptor.sockets()
        port.settimeout(30)
        connecting = pool.submit(loopback.connect, path, 30)
        with port.accept()[0] as peer:
            peer.sendall(peer.recv(100))
            with pytest.raises(ConnectionRefusedError, match="another program"):
                connecting.result()


def test_only_a_stale_address_file_is_replaced(path):
    loopback.listen(path, 1).close()
    with ControlSocket(path, dict):
        with pytest.raises(ConfigurationError, match="another worker"):
            ControlSocket(path, dict).start()
        assert call(path, {"a": 1}, 30) == {"a": 1}


@pytest.mark.parametrize("content", ["", "my notes"])
def test_unrelated_file_at_socket_path_is_not_overwritten(path, content):
    path.write_text(content)
    with pytest.raises(ConfigurationError, match="move or remove it"):
        ControlSocket(path, dict).start()
    assert path.read_text() == content


def test_address_file_must_belong_to_this_user(path, monkeypatch):
    with closing(loopback.listen(path, 1)):
        monkeypatch.setattr(loopback, "has_trusted_owner", lambda *_: False)
        with pytest.raises(PermissionError, match="another user"):
            loopback.connect(path, 30)
        with pytest.raises(OSError, match="NTFS"):
            loopback.listen(path.with_name("other"), 1)
    assert list(path.parent.iterdir()) == [path]
