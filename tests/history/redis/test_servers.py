"""Tests how a Redis history reacts to evictions, restarts and replaced masters, on simulated servers."""

import fakeredis
import pytest

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import Claim
from jmsclient.history.redis import RedisHistory, servers
from tests.support.environment import needs_lua
from tests.support.history import trust
from tests.support.recorded import named


def new_server():
    return fakeredis.FakeRedis(server=fakeredis.FakeServer())


@pytest.fixture
def info(monkeypatch):
    """Return the fields with which the servers answer INFO, a command that fakeredis lacks."""
    fields, send = {"run_id": "first", "maxmemory_policy": "volatile-lru", "evicted_keys": 0}, servers.send

    def send_with_info(connection, requests):
        text = "# Server\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        send(connection, [("ECHO", text) if request[0] == "INFO" else request for request in requests])

    monkeypatch.setattr(servers, "send", send_with_info)
    return fields


@pytest.mark.rule("TR-52")
@needs_lua
def test_evicted_keys_are_reported(info, events):
    with RedisHistory(new_server(), may_forget=True) as history:
        history.check()
        info["evicted_keys"] = 3
        history.check()
    assert [event.fields["count"] for event in named(events, "history_evicted")] == [3]


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize(("run_id", "is_claimed"), [("first", True), ("second", False)])
@needs_lua
def test_unknown_redelivery_is_claimed_unless_the_server_has_restarted(info, run_id, is_claimed):
    client = new_server()
    with RedisHistory(client) as history:
        trust(history)
    info["run_id"] = run_id
    with RedisHistory(client) as history:
        assert history.exchange([Claim(trigger="orders", id="1", token="a", delivery_count=2)])[0].done is is_claimed


class ChangingMaster(servers.Servers):
    """A deployment whose master is replaced by an empty one during each of the next `failovers` requests."""

    def __init__(self, failovers):
        self.failovers = failovers
        self.masters = [new_server()]

    def pool(self, key):
        return self.masters[-1].connection_pool

    def pools(self):
        return [self.pool("")]

    def is_replaced(self, pool):
        if self.failovers:
            self.failovers -= 1
            self.masters.append(new_server())
        return pool is not self.pool("")

    def close(self):
        for master in self.masters:
            master.close()


@needs_lua
def test_claim_is_repeated_on_the_new_master():
    with RedisHistory(ChangingMaster(failovers=1)) as history:
        assert [history.claim("orders", "1").claimed for _ in range(2)] == [True, False]


def test_claim_fails_if_only_replaced_masters_have_granted_it():
    with RedisHistory(ChangingMaster(failovers=100)) as history, pytest.raises(HistoryUnavailableError, match="was replaced"):
        history.claim("orders", "1")
