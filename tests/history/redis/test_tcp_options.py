"""Tests the limit on retransmissions. `tests/scenarios/partitions` tests it on a network that drops packets."""

import errno
import socket
import sys
from unittest.mock import Mock
from uuid import uuid4

import fakeredis
import pytest
import redis

from jmsclient.history import open_history
from jmsclient.history.redis.servers import ConnectionManager, SingleServer
from jmsclient.history.redis.url import parse_address
from jmsclient.system import tcp


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the option")
@pytest.mark.rule("TR-39")
@pytest.mark.parametrize(
    ("url", "milliseconds"),
    [
        ("redis://localhost", 2000),
        ("rediss://localhost?socket_timeout=0.5", 500),
        ("rediss+sentinel://localhost:1,localhost:2/shop", 2000),
        ("redis+cluster://localhost:1,localhost:2", 2000),
    ],
)
def test_retransmissions_end_with_the_socket_timeout(url, milliseconds):
    settings = parse_address(url).settings
    assert settings["socket_keepalive"]
    assert settings["socket_keepalive_options"][socket.TCP_USER_TIMEOUT] == milliseconds


def test_url_may_turn_keepalive_off():
    assert parse_address("redis://localhost?socket_keepalive=no").settings["socket_keepalive"] is False


def test_ended_connection_that_passes_the_pools_check_is_reopened(monkeypatch):
    def fail(*_):
        raise redis.ConnectionError("Connection closed by server.")

    with fakeredis.FakeRedis() as client:
        pool = client.connection_pool
        connection = pool.get_connection()
        monkeypatch.setattr(pool, "get_connection", lambda: connection)
        monkeypatch.setattr(connection, "can_read", fail)
        monkeypatch.setattr(connection, "send_packed_command", fail)
        monkeypatch.setattr(connection, "disconnect", monkeypatch.undo)
        assert ConnectionManager(SingleServer(client)).execute(pool, [("ECHO", "a")]) == [b"a"]


@pytest.mark.real
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the options")
@pytest.mark.parametrize("refused", ["TCP_USER_TIMEOUT", "TCP_KEEPIDLE", "TCP_KEEPINTVL"])
def test_history_connects_if_the_system_refuses_an_option(redis_url, monkeypatch, refused):
    set_option = socket.socket.setsockopt

    def refuse(self, level, option, *value):
        if (level, option) == (socket.IPPROTO_TCP, getattr(socket, refused)):
            raise OSError(errno.ENOPROTOOPT, "Protocol not available")
        set_option(self, level, option, *value)

    monkeypatch.setattr(socket.socket, "setsockopt", refuse)
    with open_history(redis_url, namespace=uuid4().hex) as history:
        assert history.lookup("queue:///orders", "17", source="uuid") is None


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the option")
@pytest.mark.parametrize("error", [OSError(errno.EMFILE, "Too many open files"), RuntimeError("a test has banned sockets")])
def test_limit_stays_if_no_socket_can_be_created_to_try_it(monkeypatch, error):
    monkeypatch.setattr(socket, "socket", Mock(side_effect=error))
    assert socket.TCP_USER_TIMEOUT in parse_address("redis://localhost").settings["socket_keepalive_options"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the option")
def test_no_option_is_set_if_the_system_refuses_the_limit(monkeypatch):
    monkeypatch.setattr(tcp, "_is_refused", lambda option, _: option == socket.TCP_USER_TIMEOUT)
    assert tcp.retransmission_limit(2) == {}
