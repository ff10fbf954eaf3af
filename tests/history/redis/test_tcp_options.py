"""Tests the limit on retransmissions. `tests/scenarios/partitions` tests it on a network that drops packets."""

import socket
import sys

import fakeredis
import pytest
import redis

from jmsclient.history.redis.servers import ConnectionManager, SingleServer
from jmsclient.history.redis.url import parse_address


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
