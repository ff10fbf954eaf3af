"""Tests the warnings about a Redis server that has lost data."""

import pytest

from jmsclient.history import open_history
from tests.support.recorded import named

pytestmark = pytest.mark.real


@pytest.fixture(autouse=True)
def _check_at_each_poll(monkeypatch):
    monkeypatch.setattr("jmsclient.history.redis.store.MARK_REFRESH_INTERVAL", 0)
    monkeypatch.setattr("jmsclient.history.redis.durability.CHECK_INTERVAL", 0)


def test_each_idle_history_reports_data_loss_once(start_redis, events):
    server = start_redis()
    with open_history(server.url, namespace="shop") as shop, open_history(server.url, namespace="billing") as billing:
        for history in (shop, billing):
            history.claim("orders", "1")
        events.clear()
        server.execute("FLUSHALL")
        for history in (shop, billing, shop, billing):
            history.decided("orders")
    assert ["parked messages and unsent outbox" in event.text for event in named(events, "history_lost")] == [True, True]


def test_continuing_evictions_are_reported_once(start_redis, events):
    server = start_redis("--maxmemory-policy", "volatile-lru")
    with open_history(f"{server.url}?may_forget=yes") as history:
        history.check()
        assert named(events, "history_evicted") == []
        for name in "12":
            history.claim("orders", name)
            server.execute("CONFIG", "SET", "maxmemory", "1")
            server.execute("CONFIG", "SET", "maxmemory", "0")
            assert history.lookup("orders", name) is None
            history.decided("orders")
    assert len(named(events, "history_evicted")) == 1
