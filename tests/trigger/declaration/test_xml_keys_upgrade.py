"""The XML keys that earlier releases stored are honoured: joined text, and the form of 0.5.0 with namespaces."""

from xml.etree.ElementTree import Element

import fakeredis
import pytest

from jmsclient import TriggerOptions, Worker, connect
from jmsclient.cli.main import main
from jmsclient.history import Read, State, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.redis.store import RedisHistory
from jmsclient.testing import ScriptedBackend
from tests.support.environment import needs_lua
from tests.support.waiting import wait_until


def order(shop, number):
    return f"<Order><Key><Shop>{shop}</Shop><No>{number}</No></Key></Order>"


def joined_text(body: Element):
    return "".join(body.find("Key").itertext())


@pytest.mark.parametrize("settings", [{}, {"in_doubt": "run", "concurrency": 2}])
def test_message_with_an_earlier_key_waits_for_a_decision(tmp_path, settings):
    url, history_url, booked = f"embedded:?store={tmp_path}/broker.db", f"sqlite:{tmp_path}/history.db", []

    def worker_with(id_from):
        worker = Worker(url, history=history_url)

        @worker.trigger("in", name="orders", id_from=id_from, **settings)
        def book(body: str):
            booked.append(body)

        return worker

    with connect(url) as connection, open_history(history_url) as history:
        with worker_with(joined_text):
            connection.send("in", order(1, 23))
            wait_until(lambda: booked)
        with worker_with("xpath:Key"):
            for key in ((1, 23), (12, 3), (4, 56), (45, 6), (4, 56)):
                connection.send("in", order(*key))
            resent, other = "<Key><Shop>1</Shop><No>23</No></Key>", "<Key><Shop>12</Shop><No>3</No></Key>"
            wait_until(lambda: len(booked) == 3 and history.get("orders", resent) and history.get("orders", other))
            assert history.get("orders", other).reason == "key_changed"
            for key, decision in ((resent, "--duplicate"), (other, "--new")):
                assert main(["in-doubt", "decide", key, decision, "--trigger", "orders", "--history", history_url]) == 0
        with worker_with("xpath:Key"):
            wait_until(lambda: len(booked) == 4)
    assert sorted(booked) == sorted(order(*key) for key in ((1, 23), (12, 3), (4, 56), (45, 6)))


QUEUE = "queue:///in"
QUALIFIED = "<{urn:v1}Key><{urn:v1}No>1</{urn:v1}No></{urn:v1}Key>"


def run(history, *documents, delivery_count=1, **settings):
    """Process an order for each namespace and number. Return how many ran, and the reasons of the parked ones."""
    booked = []
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=history)

        @worker.trigger(QUEUE, name="orders", id_from="xpath:{*}Key", **settings)
        def book(body: str):
            booked.append(body)

        bodies = [f'<Order xmlns="{namespace}"><Key><No>{number}</No></Key></Order>' for namespace, number in documents]
        backend.deliver(QUEUE, bodies, delivery_count=delivery_count)
        with worker:
            wait_until(lambda: not backend.waiting(QUEUE) and not backend.unsettled(QUEUE))
    return len(booked), [parked.reason for parked in history.in_doubt("orders")]


def test_resend_in_another_namespace_is_a_duplicate():
    assert run(MemoryHistory(), ("urn:v1", 1), ("urn:v2", 1), ("", 1), ("urn:v2", 2)) == (2, [])


@pytest.mark.parametrize("delivery_count", [1, 2], ids=["resend", "redelivery"])
@needs_lua
def test_completed_entry_with_namespaces_makes_a_duplicate_even_in_a_cautious_history(delivery_count):
    history = RedisHistory(fakeredis.FakeRedis())
    for key in (QUALIFIED, "1"):
        history.complete("orders", key, source="key", token="earlier")
    assert run(history, ("urn:v1", 1), delivery_count=delivery_count) == (0, [])
    assert history.lookup("orders", "<Key><No>1</No></Key>", source="key") is None


def test_abandoned_entry_with_namespaces_is_taken_over_and_completed():
    history = MemoryHistory()
    history.claim("orders", QUALIFIED, source="key", token="earlier", lease=0.0)
    assert run(history, ("urn:v1", 1), ("urn:v1", 1), options=TriggerOptions(abandoned="retry")) == (1, [])
    assert history.lookup("orders", QUALIFIED, source="key").state is State.COMPLETED


def test_both_earlier_forms_are_read_in_one_round_trip(monkeypatch):
    def exchange(commands):
        reads.append([command.id for command in commands if isinstance(command, Read)])
        return MemoryHistory.exchange(history, commands)

    history, reads = MemoryHistory(), []
    monkeypatch.setattr(history, "exchange", exchange)
    assert run(history, ("urn:v1", 1)) == (1, [])
    assert list(filter(None, reads)) == [[QUALIFIED, "1"]]
