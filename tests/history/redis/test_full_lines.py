"""Followers leave enough of a limited Redis for their own runs."""

import pytest

from jmsclient import Status
from jmsclient.history import open_history
from jmsclient.testing import TestBroker
from jmsclient.trigger.pipeline import parked
from tests.support.recorded import named
from tests.support.shipping import Shipping

pytestmark = [pytest.mark.rule("TR-88.6"), pytest.mark.real]
MAXMEMORY = 6 << 20


def test_free_bytes_follow_maxmemory(start_redis):
    server = start_redis()
    with open_history(server.url) as history:
        assert history.free_bytes("t") is None
        server.execute("CONFIG", "SET", "maxmemory", MAXMEMORY)
        before = history.free_bytes("t")
        history.park("t", "1", token="own", envelope=bytes(2_000_000), reason="step")
        assert 0 < history.free_bytes("t") < before - 1_900_000 < MAXMEMORY
        server.execute("ACL", "SETUSER", "default", "-info")
        assert history.free_bytes("t") is None


def test_server_that_evicts_always_has_room_for_some_followers(start_redis):
    server = start_redis("--maxmemory", str(MAXMEMORY), "--maxmemory-policy", "allkeys-lru")
    with open_history(server.url) as history:
        assert history.free_bytes("t") > MAXMEMORY / 2
        for number in range(MAXMEMORY // 50_000):  # a cache that shares the server
            server.execute("SET", f"page {number}", "x" * 50_000)
        assert history.free_bytes("t") == MAXMEMORY // 10


def test_followers_that_exceed_maxmemory_all_run(start_redis, events, monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.1)
    parcels = [f"a{number}" for number in range(MAXMEMORY // 100_000 + 10)]
    with open_history(start_redis("--maxmemory", str(MAXMEMORY)).url, namespace="shop") as history, TestBroker() as broker:
        history.trust()
        shipping = Shipping(broker, history)
        shipping.script["a0"] = ["late"]
        shipping.send(*parcels, properties={"pad": "x" * 100_000})
        with shipping.worker(lookup=False, order_by="customer", concurrency=4):
            shipping.until(lambda: named(events, "lines_full"))
            assert history.free_bytes("ship") > MAXMEMORY / 3
            history.decide("ship", "a0", Status.DUPLICATE, "on call")
            shipping.until(lambda: shipping.finished == parcels[1:])
