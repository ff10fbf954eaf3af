"""Sending with a producer: bodies, headers, persistence and invalid calls (RA-2, IF-30, IF-32)."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import (
    ConfigurationError,
    Connection,
    IllegalStateError,
    Message,
    MessageConsumer,
    MessageFormatError,
    MessageKind,
    MessageProducer,
    UnsupportedFeatureError,
)
from tests.support.jms import receive_message

Put = Callable[..., list[str]]
FIRST_DELIVERY = {"JMSXDeliveryCount": 1}
"""The properties that the client adds to a message on its first delivery."""


@pytest.fixture
def producer(connection: Connection) -> MessageProducer:
    return connection.create_session().create_producer("Q")


@pytest.fixture
def consumer(connection: Connection) -> MessageConsumer:
    return connection.create_session().create_consumer("Q")


@pytest.mark.parametrize(
    ("body", "kind", "read"),
    [
        ("text", MessageKind.TEXT, "text"),
        (b"bytes", MessageKind.BYTES, b"bytes"),
        (bytearray(b"bytes"), MessageKind.BYTES, b"bytes"),
        ({"a": {"b": [1]}}, MessageKind.TEXT, {"a": {"b": [1]}}),
        ([1, {"two": None}], MessageKind.TEXT, [1, {"two": None}]),
        (None, MessageKind.MESSAGE, None),
    ],
    ids=lambda value: str(value),
)
def test_body_type_determines_message_kind(
    producer: Any, consumer: MessageConsumer, body: Any, kind: MessageKind, read: Any
) -> None:
    producer.send(body)
    message = receive_message(consumer)
    assert (message.kind, message.body) == (kind, read)


@pytest.mark.parametrize(
    ("body", "kind"), [({"a": 1, "b": b"x"}, MessageKind.MAP), ([1, b"two"], MessageKind.STREAM), (b"x", MessageKind.OBJECT)]
)
def test_explicit_message_kind_is_used(producer: Any, consumer: MessageConsumer, body: Any, kind: MessageKind) -> None:
    producer.send(body, kind=kind, type="t")
    message = receive_message(consumer)
    assert (message.kind, message.body, message.type) == (kind, body, "t")
    with pytest.raises(MessageFormatError, match="a TEXT message cannot carry a body of type Message"):
        producer.send(message, kind=MessageKind.TEXT)


def test_headers_and_properties_arrive(producer: MessageProducer, consumer: MessageConsumer) -> None:
    sent = producer.send("x", properties={"n": 1}, correlation_id="c", reply_to="topic:///R", type="T", priority=7)
    message = receive_message(consumer)
    assert sent == message.message_id
    assert sent.startswith("ID:")
    assert (dict(message.properties), message.correlation_id, message.type, message.priority) == (
        {"n": 1, **FIRST_DELIVERY},
        "c",
        "T",
        7,
    )
    assert str(message.reply_to) == "topic:///R"
    assert str(message.destination) == "queue:///Q"
    assert abs((message.timestamp or 0) - time.time()) < 5


@pytest.mark.rule("RA-2")
@pytest.mark.parametrize(
    ("flag", "requested", "persistent"),
    [
        ("APP", None, True),
        ("APP", False, False),
        ("QDEF", False, False),
        ("NON", True, False),
        ("NON", None, False),
        ("PERS", False, True),
    ],
)
def test_destination_persistence_overrides_send_argument(
    connection: Connection, consumer: MessageConsumer, flag: str, requested: bool | None, persistent: bool
) -> None:
    connection.create_session().create_producer(f"queue:///Q?persistence={flag}").send("x", persistent=requested)
    assert receive_message(consumer).persistent is persistent


def test_message_can_be_resent_and_send_arguments_override_its_fields(producer: MessageProducer, consumer: MessageConsumer) -> None:
    message = Message({"a": 1}, properties={"p": 1, "q": 1}, correlation_id="old")
    first = producer.send(message, properties={"p": 2}, correlation_id="new")
    assert message.message_id == first
    second = producer.send(message)
    first_copy, second_copy = receive_message(consumer), receive_message(consumer)
    assert (dict(first_copy.properties), first_copy.correlation_id, first_copy.message_id) == (
        {"p": 2, "q": 1, **FIRST_DELIVERY},
        "new",
        first,
    )
    assert (dict(second_copy.properties), second_copy.correlation_id, second_copy.message_id) == (
        {"p": 1, "q": 1, **FIRST_DELIVERY},
        "old",
        second,
    )
    forwarded = producer.send(first_copy)
    again = receive_message(consumer)
    assert (again.body, again.message_id) == ({"a": 1}, forwarded)


def test_changes_after_send_do_not_affect_sent_message(producer: MessageProducer, consumer: MessageConsumer) -> None:
    body = {"a": 1}
    message = Message(body)
    producer.send(message)
    body["a"] = 2
    message.body["a"] = 3  # type: ignore[index, call-overload]
    message.set_property("late", True)
    received = receive_message(consumer)
    assert (received.body, dict(received.properties)) == ({"a": 1}, FIRST_DELIVERY)


def test_time_to_live_sets_expiration(producer: MessageProducer, consumer: MessageConsumer) -> None:
    producer.send("x", time_to_live=60)
    expiration = receive_message(consumer).expiration
    assert expiration is not None
    assert 55 < expiration - time.time() < 65
    producer.send("y")
    assert receive_message(consumer).expiration is None


@pytest.mark.rule("RA-11")
def test_expired_message_is_not_delivered(connection: Connection, producer: MessageProducer) -> None:
    consumer = connection.create_session().create_consumer("Q")
    producer.send("short", time_to_live=0.05)
    producer.send("long")
    time.sleep(0.1)
    assert receive_message(consumer).text == "long"


@pytest.mark.rule("IF-30")
def test_delivery_delay_requires_broker_support(connection: Connection, producer: MessageProducer) -> None:
    if connection.capabilities.delayed_delivery:
        assert producer.send("later", delivery_delay=0.01)
    else:
        with pytest.raises(UnsupportedFeatureError, match="delivery_delay"):
            producer.send("later", delivery_delay=1.0)
        with pytest.raises(UnsupportedFeatureError, match="delivery_delay"):
            connection.create_session().create_producer("Q", delivery_delay=1.0)


def test_send_requires_exactly_one_destination(connection: Connection) -> None:
    session = connection.create_session()
    anywhere = session.create_producer()
    with pytest.raises(ConfigurationError, match="no destination"):
        anywhere.send("x")
    anywhere.send("x", destination="OTHER")
    assert session.create_consumer("OTHER").receive(10) is not None
    fixed = session.create_producer("Q")
    fixed.send("x", destination="queue:///Q")
    with pytest.raises(IllegalStateError, match="another"):
        fixed.send("x", destination="OTHER")


@pytest.mark.parametrize(
    ("requested", "error"),
    [
        ({"priority": 10}, ConfigurationError),
        ({"priority": True}, ConfigurationError),
        ({"time_to_live": -1}, ConfigurationError),
        ({"delivery_delay": float("nan")}, ConfigurationError),
        ({"properties": {"": 1}}, MessageFormatError),
        ({"properties": {"ok": [1]}}, MessageFormatError),
    ],
    ids=lambda value: str(value),
)
@pytest.mark.slow_except(3)
def test_invalid_send_arguments_raise_and_send_nothing(
    producer: Any, consumer: MessageConsumer, requested: dict[str, Any], error: type[Exception]
) -> None:
    with pytest.raises(error):
        producer.send("x", **requested)
    assert consumer.receive(0.05) is None


def test_send_many_keeps_the_order_beyond_one_batch(producer: MessageProducer, connection: Connection) -> None:
    ids = producer.send_many(str(number) for number in range(1000))
    assert len(set(ids)) == 1000
    consumer = connection.create_session().create_consumer("Q")
    assert [receive_message(consumer).text for _ in range(1000)] == [str(number) for number in range(1000)]


def test_closed_producer_refuses_to_send(producer: MessageProducer) -> None:
    producer.close()
    producer.close()
    with pytest.raises(IllegalStateError, match="closed"):
        producer.send("x")
