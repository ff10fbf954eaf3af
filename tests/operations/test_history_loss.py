"""A history's data loss is a console problem and a gauge for as long as the history is cautious (TR-53)."""

import re
import time
from contextlib import closing, contextmanager

import fakeredis
import pytest
from starlette.testclient import TestClient

from jmsclient import Worker, console
from jmsclient.exporters.scraping import render_metrics
from jmsclient.history.redis import RedisHistory
from jmsclient.testing import TestBroker
from tests.support.environment import needs_lua
from tests.support.waiting import wait_until

TOKEN = "t" * 32


@contextmanager
def console_client(worker):
    application = console(worker, tokens={"test": TOKEN})
    with closing(application), TestClient(application, headers={"Authorization": f"Bearer {TOKEN}"}) as client:
        yield client


@pytest.mark.slow
@pytest.mark.rule("TR-53")
@pytest.mark.parametrize(("enabled", "ending"), [(True, "trust"), (False, "trust"), (True, "history_ttl")])
@needs_lua
def test_loss_is_reported_until_it_ends(monkeypatch, enabled, ending):
    monkeypatch.setattr("jmsclient.history.redis.store.MARK_REFRESH_INTERVAL", 0)
    monkeypatch.setattr("jmsclient.trigger.pipeline.parked.POLL_INTERVAL", 0.05)
    server = fakeredis.FakeServer()
    client = fakeredis.FakeRedis(server=server)

    def reported():
        gauge = re.search(r"(?m)^jmsclient_history_lost\S* (\S+)$", render_metrics(worker, connected=True, depths={}).decode())
        return float(gauge[1]), [row["text"] for row in web.get("/api/now").json()["problems"] if row["key"] == "history_lost"]

    with TestBroker() as broker, RedisHistory(fakeredis.FakeRedis(server=server), may_forget=True) as history:
        worker = Worker(broker.url, history=history)
        worker.trigger("orders", enabled=enabled)(lambda: None)
        with worker, console_client(worker) as web:
            assert reported() == (0, [])
            client.flushall()
            wait_until(lambda: all(reported()))
            assert "Parked and outbox messages of orders may be gone" in reported()[1][0]
            assert worker.triggers["queue:///orders"].running is enabled
            if ending == "trust":
                RedisHistory(client).trust()
            else:
                yesterday = int((time.time() - 86400) * 1e6)
                client.hset("jmsclient:mark", mapping={"l": yesterday, "a": yesterday})
            wait_until(lambda: reported() == (0, []))


@pytest.mark.rule("TR-53")
@needs_lua
def test_console_offers_to_resume_a_held_trigger(monkeypatch):
    monkeypatch.setattr("jmsclient.history.redis.store.MARK_REFRESH_INTERVAL", 0)
    monkeypatch.setattr("jmsclient.trigger.pipeline.parked.POLL_INTERVAL", 0.05)
    client = fakeredis.FakeRedis()

    def problems():
        return [row for row in web.get("/api/now").json()["problems"] if row["key"].startswith("state:")]

    with TestBroker() as broker, RedisHistory(client) as history:
        worker = Worker(broker.url, history=history)
        worker.trigger("orders")(lambda: None)
        with worker, console_client(worker) as web:
            client.flushall()
            wait_until(problems)
            [problem] = problems()
    assert problem["text"].startswith("The history was emptied, so")
    assert problem["act"]["act"] == "resume_trigger"
