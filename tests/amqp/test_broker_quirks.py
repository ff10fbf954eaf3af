"""Tests the broker quirks that the client adapts to (IF-11, IF-18, IF-29)."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Connection
from jmsclient.destination import Queue
from jmsclient.transport.contract import ACCEPT, Outcome, Verb
from tests.support.amqp.faults import cut
from tests.support.amqp.transport import Client, wait_for
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


@pytest.fixture
def queue() -> Queue:
    return Queue(f"live.{secrets.token_hex(6)}")


def provider(connection: Connection) -> str:
    return connection.metadata.provider_name.lower()


@pytest.mark.rule("IF-11")
def test_delivery_count_after_connection_loss_depends_on_broker(
    url: str, queue: Queue, connect_to: Callable[..., Client], connection: Connection
) -> None:
    """The application never saw these messages. A broker may count them always or sometimes, flag them, or report no count."""
    first = connect_to(url)
    first.send("a", "b", to=queue, persistent=True)
    receiver, sink = first.receive(destination=queue)
    receiver.request(2)
    wait_for(sink, 2)
    cut(first.transport)
    again = connect_to(url)
    receiver, sink = again.receive(destination=queue)
    receiver.request(2)
    counts = [arrival.delivery_count for arrival in wait_for(sink, 2)]
    expected: dict[str, tuple[int, ...]] = {"apache qpid broker-j core": (2,), "activemq": (-1,), "rabbitmq": (2,)}
    assert all(count in expected.get(provider(connection), (1, 2)) for count in counts)
    assert sorted(sink.bodies) == ["a", "b"]
    receiver.settle(sink.arrivals, ACCEPT)


def test_rejected_message_follows_broker_reject_capability(
    url: str, connect_to: Callable[..., Client], connection: Connection
) -> None:
    """The broker dead-letters the message immediately, redelivers it up to the queue's limit, or drops it."""
    queue, name = Queue(f"max3.{secrets.token_hex(6)}"), f"dead-{secrets.token_hex(4)}"
    client = connect_to(url)
    client.send(name, to=queue, persistent=True)
    seen = []
    receiver, sink = client.receive(destination=queue)
    for attempt in range(1, 5):
        receiver.request(1)
        if connection.capabilities.reject == "until_limit" and attempt <= 3:
            wait_for(sink, attempt)
        elif connection.capabilities.drain != "no":
            receiver.drain(client.deadline())
        elif attempt == 1:
            wait_for(sink, 1)
        if len(sink.arrivals) < attempt:
            break
        seen.append(sink.arrivals[-1].delivery_count)
        receiver.settle(sink.arrivals[-1:], Outcome(verb=Verb.DEAD_LETTER, reason="unreadable"))
        client.session.flush(client.deadline())
    assert seen == {"until_limit": [1, 2, 3]}.get(connection.capabilities.reject, seen[:1])
    dead = {"activemq": "ActiveMQ.DLQ", "rabbitmq": None}.get(provider(connection), "DLQ")
    if dead is not None:
        receiver, sink = client.receive(destination=Queue(dead))
        while name not in sink.bodies:
            expected = len(sink.arrivals) + 1
            receiver.request(1)
            wait_for(sink, expected)
        receiver.settle(sink.arrivals, ACCEPT)


def test_mixed_persistence_keeps_order_if_supported(connection: Connection, queue: Queue) -> None:
    with connection.create_session() as session:
        producer = session.create_producer(queue)
        for number in range(20):
            producer.send(str(number), persistent=number % 3 == 0)
    consumer = connection.create_session().create_consumer(queue)
    received = [consumer.receive(TIMEOUT) for _ in range(20)]
    numbers = [int(str(message.text)) for message in received if message is not None]
    assert sorted(numbers) == list(range(20))
    assert {int(str(message.text)) for message in received if message is not None and message.persistent} == set(range(0, 20, 3))
    if connection.capabilities.order_of_mixed_persistence:
        assert numbers == list(range(20))
    for kind in (0, 1, 2):
        assert [number for number in numbers if number % 3 == kind] == list(range(kind, 20, 3)), "each kind keeps its own"


@pytest.mark.rule("IF-18")
def test_zero_timeout_receive_polls_broker_if_drain_is_supported(connection: Connection, queue: Queue) -> None:
    session = connection.create_session()
    consumer = session.create_consumer(queue, prefetch=0)
    assert consumer.receive(0) is None
    with connection.create_session() as other:
        other.create_producer(queue).send("there")
    message = consumer.receive(0)
    if connection.capabilities.drain == "yes":
        assert message is not None
    message = message or consumer.receive(TIMEOUT)
    assert message is not None
    assert message.text == "there"


def test_repeated_recover_uses_outcome_that_broker_supports(url: str, queue: Queue) -> None:
    """If the broker does not support `modified`, which would end the session, the client sends `released`."""
    with jmsclient.connect(url) as connection:
        connection.create_session().create_producer(queue).send("poor")
        session = connection.create_session(AcknowledgeMode.CLIENT)
        consumer = session.create_consumer(queue)
        for _ in range(3):
            message = consumer.receive(TIMEOUT)
            assert message is not None
            session.recover()
        message = consumer.receive(TIMEOUT)
        assert message is not None
        message.acknowledge()
        assert consumer.receive(0.0) is None


def test_destination_names_map_to_broker_addresses(connection: Connection, queue: Queue) -> None:
    """The application uses the same name on every broker. The backend translates it to and from the broker's address."""
    session = connection.create_session()
    session.create_producer(queue).send("x", reply_to=Queue("live.back"))
    message = session.create_consumer(queue).receive(TIMEOUT)
    assert message is not None
    assert (message.destination, message.reply_to) == (queue, Queue("live.back"))
    product: Any = connection._core.transport.present.context.product  # type: ignore[attr-defined]
    prefix = {"rabbitmq": "/queue/", "rabbitmq-4": "/queues/"}.get(product.provider, "")
    assert product.address_format.address(queue) == prefix + queue.name
