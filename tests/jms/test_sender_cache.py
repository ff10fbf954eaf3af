"""A session that sends to many destinations keeps only a few senders open."""

from unittest.mock import Mock
from uuid import uuid4

import pytest

from jmsclient import Delivery, Queue, Worker, connect
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.jms.sending import producer_pool, sender_cache
from jmsclient.jms.sending.producer_core import ProducerCore

BROKERS = ["embedded", *(pytest.param(name, marks=pytest.mark.real) for name in ("artemis_url", "classic_url", "broker_j_url"))]


@pytest.fixture(autouse=True)
def _two_senders(monkeypatch):
    monkeypatch.setattr(sender_cache, "MAX_SENDERS", 2)


def test_sender_is_reused_until_another_takes_its_place():
    cache = sender_cache.SenderCache(Mock(open_sender=lambda *_: Mock()), SYSTEM_CLOCK)
    a, b, a_again, c = (cache.sender(Queue(name)) for name in "abac")
    assert a_again is a
    assert (a.close.called + b.close.called, c.close.called) == (1, False)


def test_connection_send_closes_one_producer_for_a_further_destination(jms, monkeypatch):
    opened = []
    monkeypatch.setattr(producer_pool, "ProducerCore", lambda session: opened.append(ProducerCore(session)) or opened[-1])
    with connect(jms.url) as connection:
        for name in "abac":
            connection.send(name, "text")
        assert [producer.closed for producer in opened] in ([False, True, False], [True, False, False])


@pytest.mark.parametrize(("destinations", "most_reopened"), [(70, 0), (200, 0), (210, 400)])
def test_sending_to_many_destinations_in_turn_reopens_few_senders(monkeypatch, destinations, most_reopened):
    monkeypatch.undo()
    senders, opened = sender_cache.OpenSenders(), []
    for queue in [Queue(f"branch-{number}") for number in range(destinations)] * 6:
        senders.get(queue, lambda destination, _: opened.append(destination) or destination)
    assert len(opened) - destinations <= most_reopened


@pytest.mark.timeout(300)
@pytest.mark.parametrize("broker", BROKERS)
def test_transaction_commits_the_messages_of_closed_senders(request, broker):
    url = f"embedded:{uuid4().hex}" if broker == "embedded" else request.getfixturevalue(broker)
    source, *targets = (f"q.{uuid4().hex}" for _ in range(6))
    worker = Worker(url)

    @worker.trigger(source, transacted=True)
    def fan_out(body: str, delivery: Delivery):
        for target in targets:
            delivery.send(target, body)

    with worker, connect(url) as connection:
        connection.send(source, "order")
        session = connection.create_session()
        assert [session.create_consumer(target).receive(30).body for target in targets] == ["order"] * 5
