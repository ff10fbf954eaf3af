"""The public API on the provider at JVM_URL."""

import asyncio
import os
import threading
import time
import uuid
from queue import SimpleQueue

import jpype
import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Delivery, Message, MessageKind, Session, Worker, aio
from jmsclient.message.conversion import Byte, Float
from jmsclient_jvm.profiles.base import Profile

URL = os.environ["JVM_URL"]
TIMEOUT = 20


@pytest.fixture
def queue():
    return f"q{uuid.uuid4().hex}"


@pytest.fixture
def connection(queue):
    with jmsclient.connect(URL, client_id=queue) as connection:
        yield connection


@pytest.fixture
def session(connection):
    return connection.create_session()


def texts(consumer, count):
    return [consumer.receive(TIMEOUT).text for _ in range(count)]


def remaining(session, queue):
    """Consume the queue up to a marker, and return each text with its delivery count."""
    session.create_producer(queue).send("end")
    messages = []
    with session.create_consumer(queue) as consumer:
        while (message := consumer.receive(TIMEOUT)).text != "end":
            messages.append((message.text, message.delivery_count))
    return messages


@pytest.mark.parametrize("options", ["", "&profile=none", "&transactions=no"])
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT], ids=lambda mode: mode.name)
def test_only_received_messages_are_consumed(session, queue, mode, options):
    session.create_producer(queue).send_many(list("abcd"))
    with jmsclient.connect(URL + options) as other:
        consumer = other.create_session(mode).create_consumer(queue)
        assert texts(consumer, 1) == ["a"]
        consumer.receive(TIMEOUT).acknowledge()
    assert [text for text, _ in remaining(session, queue)] == ["c", "d"]


@pytest.mark.parametrize("mode", ["CLIENT", "DUPS_OK", "TRANSACTED"])
def test_acknowledging_a_batch_consumes_only_received_messages(session, queue, mode):
    session.create_producer(queue).send_many(list("abcdef"))
    with jmsclient.connect(URL + "&sessions=2") as other:
        batch = other.create_session(AcknowledgeMode[mode])
        assert texts(batch.create_consumer(queue), 5) == list("abcde")
        (batch.commit if batch.transacted else batch.acknowledge)()
    assert remaining(session, queue) == [("f", 1)]


@pytest.mark.parametrize("mode", ["CLIENT", "INDIVIDUAL", "TRANSACTED"])
def test_redelivery_keeps_the_order(connection, session, queue, mode):
    session.create_producer(queue).send_many(list("abc"))
    receiving = connection.create_session(AcknowledgeMode[mode])
    consumer = receiving.create_consumer(queue)
    texts(consumer, 2)
    (receiving.rollback if receiving.transacted else receiving.recover)()
    again = [consumer.receive(TIMEOUT) for _ in range(3)]
    assert [(message.text, message.delivery_count) for message in again] == [("a", 2), ("b", 2), ("c", 1)]


def test_two_listeners_share_a_transaction(connection, session, queue):
    transacted, done = connection.create_session(AcknowledgeMode.TRANSACTED), SimpleQueue()

    def listen(message):
        time.sleep(0.03)
        transacted.commit()
        done.put(message.delivery_count)

    consumers = [transacted.create_consumer(queue + suffix) for suffix in "ab"]
    for consumer in consumers:
        session.create_producer(consumer.destination).send_many(list("1234"))
    for consumer in consumers:
        consumer.listener = listen
    assert [done.get(timeout=TIMEOUT) for _ in range(8)] == [1] * 8


def test_asyncio_session_receives_message_after_committed_send(queue):
    async def main():
        async with aio.connect(URL) as connection:
            session = await connection.create_session(AcknowledgeMode.TRANSACTED)
            await (await session.create_producer(queue)).send({"number": 1})
            await session.commit()
            return (await (await session.create_consumer(queue)).receive(TIMEOUT)).body

    assert asyncio.run(main()) == {"number": 1}


def test_bodies_and_properties_round_trip(session, queue):
    properties = {"JMS_ACTIVEMQ_reserved": "1", "JMSXGroupID": "g", "JMSXGroupSeq": 2, "infinite": float("inf"), "text": '"\\\n'}
    sent = [
        Message('\x00"\\\n€😀', properties=properties),
        Message("x" * 300_000),
        Message(b"\n\xff" * 200_000),
        Message(b""),
        Message(None),
        Message({"raw": b"\x00\xff"}, kind=MessageKind.MAP),
        Message([None, b"\xff", True, Byte(1), Float(0.1), -(2**63), ""], kind=MessageKind.STREAM),
        Message(b"\xac\xed\x00\x05p", kind=MessageKind.OBJECT),
    ]
    producer, consumer = session.create_producer(queue), session.create_consumer(queue)
    for message in sent:
        message_id = producer.send(message)
        received = consumer.receive(TIMEOUT)
        assert (received.message_id, received.kind, repr(received.body)) == (message_id, message.kind, repr(message.body))
        assert dict(received.properties) == {**message.properties, "JMSXDeliveryCount": 1}


def test_unpaired_surrogate_does_not_block_the_queue(session, queue):
    session.create_producer(queue).send("a\ud800b")
    assert session.create_consumer(queue).receive(TIMEOUT).text in ("a\ud800b", "a?b")  # OpenMQ replaces it


def test_selectors_filter_consumers_and_browsers(session, queue):
    producer = session.create_producer(queue)
    for number in range(4):
        producer.send(str(number), properties={"n": number})
    assert [message.text for message in session.create_browser(queue, "n > 1")] == ["2", "3"]
    assert texts(session.create_consumer(queue, "n = 2"), 1) == ["2"]
    assert remaining(session, queue) == [("0", 1), ("1", 1), ("3", 1)]


def test_delivery_delay_postpones_message(session, queue):
    producer = session.create_producer(queue)
    producer.send("late", delivery_delay=1.5)
    producer.send("now")
    assert texts(session.create_consumer(queue), 2) == ["now", "late"]


def test_durable_subscription_keeps_unacknowledged_messages(connection, session, queue):
    topic = f"topic:///{queue}"
    session.create_durable_consumer(topic, "audit").close()
    session.create_producer(topic).send_many(list("abc"))
    with connection.create_session(AcknowledgeMode.CLIENT) as first:
        consumer = first.create_durable_consumer(topic, "audit")
        consumer.receive(TIMEOUT).acknowledge()
        assert texts(consumer, 1) == ["b"]
    with session.create_durable_consumer(topic, "audit") as consumer:
        assert texts(consumer, 2) == ["b", "c"]
    session.unsubscribe("audit")


def test_topic_redelivers_after_recover(connection, session, queue):
    receiving = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = receiving.create_consumer(f"topic:///{queue}")
    session.create_producer(consumer.destination).send("a")
    assert texts(consumer, 1) == ["a"]
    receiving.recover()
    assert consumer.receive(TIMEOUT).delivery_count == 2


@pytest.mark.parametrize("through_listener", [False, True])
def test_closing_a_read_ahead_listener_loses_nothing(session, connection, queue, monkeypatch, through_listener):
    monkeypatch.setattr(Profile, "drains_to_listener", through_listener)
    sent, seen, started = [f"{number:02}" for number in range(60)], [], threading.Event()
    destination = f"queue:///{queue}?readAheadAllowed=YES&persistence=NON"
    session.create_producer(destination).send_many(sent)
    with jmsclient.connect(URL + "&profile=none") as other:
        consumer = other.create_session().create_consumer(destination)
        consumer.listener = lambda message: (seen.append(message.text), started.set())
        assert started.wait(TIMEOUT)
        consumer.close()
    assert sorted({*seen, *(text for text, _ in remaining(session, queue))}) == sent


def test_transacted_trigger_sends_only_on_commit(session, queue):
    worker, runs = Worker(URL, history="memory:"), []

    @worker.trigger(queue, transacted=True, concurrency=2)
    def handle(text: str, delivery: Delivery, transaction: Session) -> None:
        delivery.send(f"{queue}_out", text)
        runs.append(text)
        if text == "b" and runs.count("b") == 1:
            transaction.rollback()

    session.create_producer(queue).send_many(list("abcdef"))
    with worker, session.create_consumer(f"{queue}_out") as consumer:
        assert sorted(texts(consumer, 6)) == list("abcdef")
    assert sorted(runs) == list("abbcdef")
    assert remaining(session, queue) == remaining(session, f"{queue}_out") == []


@pytest.mark.parametrize("payload", ["payload", None])
def test_object_message_is_dead_lettered_with_its_body(connection, queue, payload):
    java = connection._core.transport.present.context.create_session(1)
    message = java.createObjectMessage(jpype.JString(payload)) if payload else java.createObjectMessage()
    java.createProducer(java.createQueue(queue)).send(message)
    worker, bodies = Worker(URL), []

    @worker.trigger(queue, error_destination=f"{queue}_failed")
    def handle(message: Message) -> None:
        bodies.append(message.body)
        raise ValueError("no")

    with worker:
        copy = java.createConsumer(java.createQueue(f"{queue}_failed")).receive(TIMEOUT * 1000)
    assert copy.getObject() == payload
    assert copy.getStringProperty("JMS_jmsclient_original_destination") == f"queue:///{queue}"
    assert payload is None or bodies[0].startswith(b"\xac\xed\x00\x05t\x00\x07payload")


def test_failed_message_goes_to_the_default_dead_letter_queue(connection, session, queue):
    worker = Worker(URL)

    @worker.trigger(queue)
    def handle(body: str) -> None:
        raise ValueError("no")

    connection.send(queue, "bad", properties={"origin": queue})
    with worker, session.create_consumer(connection._core.transport.error_destination, selector=f"origin = '{queue}'") as consumer:
        letter = consumer.receive(TIMEOUT)
    assert (letter.text, letter.properties["JMS_jmsclient_error_type"]) == ("bad", "ValueError")


def test_wrong_password_is_a_configuration_error():
    with pytest.raises(jmsclient.ConfigurationError, match="check the user name") as raised:
        jmsclient.connect(URL, password="wrong-secret")
    assert "wrong-secret" not in str(raised.value)
