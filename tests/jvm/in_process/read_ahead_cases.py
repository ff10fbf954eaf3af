"""Tests batched read ahead, message order and message ids on the Artemis broker at JVM_URL."""

import os
import uuid

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Message, Session, Worker
from jmsclient_jvm.receivers.read_ahead import ReadAheadReceiver
from tests.support.waiting import wait_until

URL = os.environ["JVM_URL"]
TIMEOUT = 30
COUNT = 150
TEXTS = [str(number) for number in range(COUNT)]
PERSISTENT = ("40", "41", "145")


@pytest.fixture
def queue():
    return f"q{uuid.uuid4().hex}"


@pytest.fixture
def connection():
    with jmsclient.connect(URL) as connection:
        yield connection


@pytest.fixture
def session(connection):
    return connection.create_session()


def fill(session, queue, persistent=(), count=COUNT):
    producers = {kept: session.create_producer(queue, persistent=kept) for kept in (False, True)}
    for text in TEXTS[:count]:
        producers[text in persistent].send(Message(text))


def read_ahead_uri(queue, policy="DELIVER_ALL"):
    return f"queue:///{queue}?readAheadAllowed=YES&readAheadClosePolicy={policy}"


def remaining(session, queue):
    session.create_producer(queue).send("end")
    with session.create_consumer(queue) as consumer:
        return list(iter(lambda: consumer.receive(TIMEOUT).text, "end"))


@pytest.mark.parametrize("persistent", [(), PERSISTENT])
def test_every_message_arrives_once_and_in_order(session, queue, persistent):
    fill(session, queue, persistent)
    with session.create_consumer(read_ahead_uri(queue)) as consumer:
        assert [consumer.receive(TIMEOUT).text for _ in TEXTS] == TEXTS
    assert remaining(session, queue) == []


def test_explain_describes_current_acknowledgement_path(session, queue):
    with session.create_consumer(read_ahead_uri(queue)) as consumer:
        for count, persistent, path in (
            (1, (), "until 15 more"),
            (1, ("0",), "until 132 more"),
        ):
            fill(session, queue, persistent, count)
            assert [consumer.receive(TIMEOUT).text for _ in range(count)] == TEXTS[:count]
            assert path in consumer.read_ahead.explain()

        def is_batching():
            session.create_producer(queue, persistent=False).send_many(TEXTS)
            assert [consumer.receive(TIMEOUT).text for _ in TEXTS] == TEXTS
            return "acknowledged in batches, with the" in consumer.read_ahead.explain()

        wait_until(is_batching)


def test_messages_that_arrive_as_a_poll_ends_keep_their_order(queue):
    """Each unsettled message has its own session, and Artemis's client may fetch a second one into it (RA-6)."""
    with jmsclient.connect(URL + "&poll_interval=0.003") as connection:
        consumer = connection.create_session(AcknowledgeMode.INDIVIDUAL).create_consumer(queue, prefetch=COUNT)
        producer = connection.create_session().create_producer(queue)
        for start in range(0, COUNT, 3):
            producer.send_many(sent := TEXTS[start : start + 3])
            assert [consumer.receive(TIMEOUT).text for _ in sent] == sent


def test_close_returns_persistent_messages_but_not_taken_messages(session, queue):
    fill(session, queue, PERSISTENT)
    consumer = session.create_consumer(read_ahead_uri(queue))
    received = [consumer.receive(TIMEOUT).text for _ in range(30)]
    report = consumer.close()
    requeued = remaining(session, queue)
    assert set(PERSISTENT) <= set(requeued)
    assert not set(received) & set(requeued)
    assert len(received) + report.discarded + len(requeued) == COUNT


def test_trigger_takes_batches_and_keeps_the_order(session, queue, monkeypatch):
    sizes, take = [], ReadAheadReceiver._commit_and_deliver
    monkeypatch.setattr(
        ReadAheadReceiver, "_commit_and_deliver", lambda self, slot, batch: (sizes.append(len(batch)), take(self, slot, batch))
    )
    fill(session, queue, PERSISTENT[-1:])
    worker, seen = Worker(URL), []

    @worker.trigger(read_ahead_uri(queue))
    def record(text: str):
        seen.append(text)

    with worker:
        wait_until(lambda: len(seen) >= COUNT)
    assert (seen, remaining(session, queue)) == (TEXTS, [])
    assert sizes


def test_history_recognises_amqp_message_redelivered_after_rollback(session, queue):
    with jmsclient.connect(URL.partition("?")[0].replace("artemis", "amqp", 1)) as amqp:
        amqp.create_session().create_producer(queue).send_many(["bad", "good"])
    worker, runs = Worker(URL, history="memory:"), []

    @worker.trigger(queue, name=queue, transacted=True, error_destination=f"{queue}_failed")
    def book(order: str, transaction: Session):
        runs.append(order)
        transaction.create_producer(f"{queue}_booked").send(order)
        if order == "bad":
            raise ValueError(order)

    with worker:
        wait_until(lambda: "good" in runs and worker.triggers[queue].counters["duplicate"])
    assert runs == ["bad", "good"]
    assert [remaining(session, queue + suffix) for suffix in ("", "_booked", "_failed")] == [[], ["good"], ["bad"]]
