"""`jmsclient explain` says that a trigger waits after its Redis was emptied exactly if a running trigger does."""

from __future__ import annotations

import fakeredis
import pytest

from jmsclient import Worker
from jmsclient.cli.config_checks import check_start
from jmsclient.cli.explanation.fates import Subject
from jmsclient.cli.explanation.lines import lines_of
from jmsclient.cli.explanation.sentences import Mark, Sentence
from jmsclient.history import RedisHistory
from jmsclient.options import DefaultReadAhead
from jmsclient.testing import TestBroker
from tests.support.environment import needs_lua
from tests.support.waiting import wait_until

pytestmark = needs_lua


@pytest.mark.parametrize(
    ("may_forget", "settings", "waits"),
    [
        (False, {}, True),
        (False, {"history_unavailable": "in_doubt"}, True),
        (False, {"history_unavailable": "run"}, False),
        (True, {}, False),
    ],
)
def test_trigger_waits_if_its_line_says_so(monkeypatch, may_forget, settings, waits):
    monkeypatch.setattr("jmsclient.history.redis.store.MARK_REFRESH_INTERVAL", 0)
    monkeypatch.setattr("jmsclient.trigger.state.hold.POLL_INTERVAL", 0.02)
    redis, handled = fakeredis.FakeRedis(server=fakeredis.FakeServer()), []

    def book(order: dict) -> None:
        handled.append(order)

    with TestBroker() as broker, RedisHistory(redis, namespace="shop", may_forget=may_forget) as history:
        worker = Worker(broker.url, name="shop", history=history)
        worker.trigger("orders", id_from="body.id", **settings)(book)
        [declaration] = check_start(worker)
        [line] = [
            line for line in lines_of(Subject(declaration, None, DefaultReadAhead.UNKNOWN)) if line.situation == "history_lost"
        ]
        assert (Sentence.LOSS_HOLDS.template in line.text, Mark.BLOCKS in line.marks) == (waits, waits)
        with worker:
            trigger = worker.triggers["orders"]
            broker.send("orders", {"id": 1})
            wait_until(lambda: handled and not trigger.active_messages)
            redis.flushall()
            broker.send("orders", {"id": 1})
            if waits:
                wait_until(lambda: trigger.reason == "history_emptied")
                assert len(handled) == 1
                trigger.resume()
            wait_until(lambda: len(handled) == 2)
