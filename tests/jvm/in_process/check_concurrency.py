"""Triggers that receive on several sessions of the provider at JVM_URL."""

import os
import threading
import uuid
from collections import Counter

import pytest

import jmsclient
from jmsclient import Delivery, Message, Worker
from jmsclient_jvm.profiles.base import Profile
from tests.support.waiting import wait_until

URL = os.environ["JVM_URL"]
EXCLUSIVE = {"artemis": "?exclusive=true", "ActiveMQInitialContextFactory": "?consumer.exclusive=true"}
TEXTS = [str(number) for number in range(24)]


@pytest.fixture
def queue():
    return f"q{uuid.uuid4().hex}"


@pytest.fixture
def connection():
    with jmsclient.connect(URL) as connection:
        yield connection


def assert_each_message_runs_once(source, send, *, may_wait=True, **options):
    """The first message is slow. With `may_wait`, the others may wait for it, as they do on ActiveMQ Classic."""
    worker, done, gate = Worker(URL, history="memory:"), [], threading.Event()

    @worker.trigger(source, concurrency=4, **options)
    def handle(text: str, delivery: Delivery) -> None:
        if text == "0":
            gate.wait(1 if may_wait else 60)
        done.append((text, delivery.message.delivery_count))

    with worker:
        send()
        wait_until(lambda: len(done) >= len(TEXTS) - 1)
        gate.set()
        wait_until(lambda: len(done) >= len(TEXTS))
    assert Counter(done) == Counter((text, 1) for text in TEXTS)


@pytest.mark.parametrize("groups", [1, 3])
def test_message_groups_strand_no_message(connection, queue, groups):
    messages = [Message(text, properties={"JMSXGroupID": f"g{int(text) % groups}"}) for text in TEXTS]
    assert_each_message_runs_once(queue, lambda: connection.create_session().create_producer(queue).send_many(messages))


def test_exclusive_queue_strands_no_message(connection, queue, monkeypatch):
    """Artemis and ActiveMQ Classic take the option in the queue's name. OpenMQ has none, and gets an ordinary queue."""
    option = next((option for provider, option in EXCLUSIVE.items() if provider in URL), "")
    monkeypatch.setattr(Profile, "java_destination", lambda _, session, *__, **___: session.createQueue(queue + option))
    assert_each_message_runs_once(queue, lambda: connection.create_session().create_producer(queue).send_many(TEXTS))


def test_durable_subscription_runs_messages_concurrently(connection, queue):
    topic = f"topic:///{queue}"
    assert_each_message_runs_once(
        topic, lambda: connection.create_session().create_producer(topic).send_many(TEXTS), may_wait=False, subscription=queue
    )


def test_batches_keep_the_order_and_their_sends_arrive_whole(connection, queue, tmp_path):
    worker, session = Worker(URL, history=f"sqlite:{tmp_path}/history.db"), connection.create_session()

    @worker.trigger(queue, batch=5)
    def forward(texts: list[str], deliveries: list[Delivery]) -> None:
        for text, delivery in zip(texts, deliveries, strict=True):
            delivery.send(f"{queue}_out", text, properties={"x-text": text})

    with worker, session.create_consumer(f"{queue}_out") as consumer:
        producer = session.create_producer(queue)
        producer.send_many(TEXTS[:12])
        for text in TEXTS[12:]:
            producer.send(text)
        messages = [consumer.receive(30) for _ in TEXTS]
    assert [(message.text, message.properties["x-text"]) for message in messages] == [(text, text) for text in TEXTS]
    producer.send("end")
    assert session.create_consumer(queue).receive(30).text == "end"


def test_redeliveries_of_an_ordered_message_cost_its_successors_no_delivery(connection, queue):
    worker, done = Worker(URL, history="memory:"), []

    @worker.trigger(queue, concurrency=4, order_by="customer", on_error="redeliver")
    def handle(text: str, delivery: Delivery) -> None:
        if text == "0" and delivery.message.delivery_count < 4:
            wait_until(lambda: worker.triggers[queue].buffer["buffered"] == 3)
            raise ValueError(text)
        done.append((text, delivery.message.delivery_count))

    connection.create_session().create_producer(queue).send_many(Message(text, properties={"customer": "a"}) for text in "0123")
    with worker:
        wait_until(lambda: len(done) == 4)
    assert done == [("0", 4), ("1", 1), ("2", 1), ("3", 1)]
