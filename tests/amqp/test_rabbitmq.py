"""Tests behavior that is specific to RabbitMQ 3.10: existing quorum queues, delivery limits and permissions."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Connection, events
from jmsclient.errors import ConfigurationError, SendError
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]


@pytest.fixture
def connection(rabbitmq: Any) -> Iterator[Connection]:
    """A connection that fails the test if it is ever lost."""
    lost: list[str] = []
    unsubscribe = events.subscribe(lambda event: lost.append(event.text) if event.name == "link_lost" else None)
    with jmsclient.connect(rabbitmq.url) as connection:
        yield connection
    unsubscribe()
    assert lost == []


@pytest.fixture(params=["classic", "quorum"])
def queue(request: pytest.FixtureRequest, rabbitmq: Any) -> str:
    name = f"live.{secrets.token_hex(6)}"
    if request.param == "quorum":
        rabbitmq.declare_quorum_queue(name)
    return name


def test_recover_marks_redelivery_on_each_queue_type(connection: Connection, queue: str) -> None:
    """Over AMQP 1.0, this version reports only a redelivered flag, even though a quorum queue counts deliveries."""
    session = connection.create_session(AcknowledgeMode.CLIENT)
    session.create_producer(queue).send("again")
    consumer = session.create_consumer(queue)
    seen = []
    for _ in range(3):
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.arrival.count_derived
        seen.append((message.delivery_count, message.redelivered))
        session.recover()
    assert seen == [(1, False), (2, True), (2, True)], "at least two, and marked as derived"
    message = consumer.receive(TIMEOUT)
    assert message is not None
    message.acknowledge()


def test_released_unread_message_is_flagged_as_redelivered(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    session.create_producer(queue).send_many(["a", "b"])
    with connection.create_session() as first:
        consumer = first.create_consumer(queue, prefetch=2)
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.text == "a"
        wait_until(lambda: consumer.read_ahead.buffered_messages)
    message = session.create_consumer(queue).receive(TIMEOUT)
    assert message is not None
    assert (message.text, message.delivery_count, message.redelivered) == ("b", 2, True)


def test_repeated_recover_reaches_quorum_queue_delivery_limit(connection: Connection, rabbitmq: Any) -> None:
    """The broker counts the deliveries itself, while the client reports 1 and then 2 for every redelivery."""
    queue, dead = f"max3.{secrets.token_hex(6)}", f"dead.{secrets.token_hex(6)}"
    session = connection.create_session(AcknowledgeMode.CLIENT)
    dead_letters = session.create_consumer(dead)  # creates the queue
    rabbitmq.declare_quorum_queue(queue, x_delivery_limit=2, x_dead_letter_exchange="", x_dead_letter_routing_key=dead)
    producer = session.create_producer(queue)
    producer.send("poison")
    consumer = session.create_consumer(queue)
    counts = []
    for _ in range(3):
        message = consumer.receive(TIMEOUT)
        assert message is not None
        counts.append(message.delivery_count)
        session.recover()
    assert counts == [1, 2, 2]
    message = dead_letters.receive(TIMEOUT)
    assert message is not None
    assert message.text == "poison"
    message.acknowledge()
    assert consumer.receive(0) is None


SECRET = "secret-of-the-poor"


def create_user(rabbitmq: Any, configure: str, write: str, read: str) -> str:
    """Create a user with these permission patterns, and return its name."""
    user = f"poor-{secrets.token_hex(4)}"
    name = f'<<"{user}">>'
    rabbitmq.evaluate(
        f'rabbit_auth_backend_internal:add_user({name},<<"{SECRET}">>,<<"tests">>),'
        f'rabbit_auth_backend_internal:set_permissions({name},<<"/">>,<<"{configure}">>,<<"{write}">>,<<"{read}">>,<<"tests">>).'
    )
    return user


def test_unauthorized_send_raises_and_consumers_continue(connection: Connection, rabbitmq: Any) -> None:
    """The broker ends the AMQP session at the first message. Every send fails immediately, and the consumers continue."""
    user, queue = create_user(rabbitmq, ".*", "^$", ".*"), f"live.{secrets.token_hex(4)}"
    lost: list[str] = []
    unsubscribe = events.subscribe(lambda event: lost.append(event.text) if event.name.endswith("_lost") else None)
    with jmsclient.connect(rabbitmq.url, username=user, password=SECRET) as restricted:
        consumer = restricted.create_session().create_consumer(queue)
        producer = restricted.create_session().create_producer(queue)
        for _ in range(3):
            with pytest.raises(SendError, match="check this user's permissions"):
                producer.send("x")
        connection.create_session().create_producer(queue).send("another's")
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.text == "another's"
    unsubscribe()
    assert lost == []


def test_unauthorized_link_raises_and_keeps_session_usable(connection: Connection, rabbitmq: Any) -> None:
    """The broker ends the AMQP session of a forbidden link. The error names the permissions, and the connection stays open."""
    user, queue = create_user(rabbitmq, "^mine.*", ".*", "^mine.*"), f"mine.{secrets.token_hex(4)}"
    with jmsclient.connect(rabbitmq.url, username=user, password=SECRET) as restricted:
        session = restricted.create_session()
        attempts: list[Callable[[], object]] = [
            lambda: session.create_consumer("others"),
            lambda: session.create_producer("others").send("x"),
        ]
        for forbidden in attempts:
            with pytest.raises(ConfigurationError, match="user's permissions") as caught:
                forbidden()
            assert SECRET not in str(caught.value)
        session.create_producer(queue).send("mine")
        message = session.create_consumer(queue).receive(TIMEOUT)
        assert message is not None
        assert message.text == "mine"
