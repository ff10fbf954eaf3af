"""Runs the same JMS tests on every real broker. The broker's capabilities decide the expected result (IF-29)."""

from __future__ import annotations

import hashlib
import json
import secrets
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Byte, Connection, Float, Int, Short
from jmsclient.destination import Queue
from jmsclient.errors import (
    ConfigurationError,
    InvalidDestinationError,
    InvalidSelectorError,
    JmsClientError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.message import Message, MessageKind
from jmsclient.transport.contract import ACCEPT
from tests.support.amqp.faults import cut
from tests.support.amqp.transport import Client, wait_for
from tests.support.brokers.artemis import STRICT
from tests.support.signals import inject_signals
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker

BROKERS = ["artemis", "broker_j", "classic", "rabbitmq", "rabbitmq4"]


@pytest.fixture(params=BROKERS, scope="module")
def url(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with jmsclient.connect(url, client_id=f"live-{secrets.token_hex(4)}") as connection:
        yield connection


@pytest.fixture
def queue() -> str:
    return f"queue:///live.{secrets.token_hex(6)}"


@pytest.fixture
def topic(connection: Connection) -> str:
    """A topic that also exists on brokers that do not create topics on demand."""
    number = secrets.randbelow(20)
    return f"topic:///topic.{number}"


def supports(connection: Connection, *capabilities: str) -> bool:
    """Return whether the broker has all these capabilities."""
    return all(getattr(connection.capabilities, capability) for capability in capabilities)


def bodies(consumer: Any, count: int) -> list[Any]:
    received = []
    for _ in range(count):
        message = consumer.receive(TIMEOUT)
        assert message is not None, f"only {received} came"
        received.append(message.body)
    return received


# -- product detection and login ---------------------------------------------------------------------------------------


@pytest.mark.rule("IF-29")
def test_capabilities_match_broker_product(connection: Connection) -> None:
    product = connection.metadata.provider_name.lower()
    rows = {
        "apache-activemq-artemis": {"transactions": True, "reject": "dead_letter", "drain": "yes", "delayed_delivery": True},
        "apache qpid broker-j core": {"transactions": True, "reject": "until_limit", "drain": "yes", "delayed_delivery": False},
        "activemq": {"transactions": True, "reject": "dead_letter", "drain": "may_miss", "shared_subscriptions": False},
        "rabbitmq": {"transactions": False, "selectors": False, "browse": False, "drain": "no", "delivery_count": "derived"},
        "rabbitmq 4": {"transactions": False, "browse": False, "drain": "yes", "delivery_count": "exact", "reject": "dead_letter"},
    }
    if connection.metadata.provider_version.startswith("4.0"):
        product += " 4"
    assert product in rows
    for name, value in rows[product].items():
        assert getattr(connection.capabilities, name) == value, name


def test_wrong_password_raises_without_showing_password(url: str) -> None:
    with pytest.raises(ConfigurationError, match="user name and password") as caught:
        jmsclient.connect(url, password="wrong-one")
    assert "wrong-one" not in str(caught.value)


# -- messages -----------------------------------------------------------------------------------------------------------

SENT: list[tuple[Any, MessageKind]] = [
    ("größe", MessageKind.TEXT),
    ("", MessageKind.TEXT),
    (b"\x00\xff" * 300, MessageKind.BYTES),
    ({"a": 1, "b": 0.5, "c": True, "d": "x", "e": b"\x01", "f": None, "g": -(1 << 60)}, MessageKind.MAP),
    ([1, "x", None, 2.5, b"\x02", False], MessageKind.STREAM),
    ({"byte": Byte(-1), "short": Short(2), "int": Int(3), "float": Float(0.1)}, MessageKind.MAP),
    ([Byte(-1), Short(2), Int(3), Float(0.1)], MessageKind.STREAM),
    (None, MessageKind.MESSAGE),
]
JSON: list[Any] = [{"id": 1, "lines": [{"article": "größe", "price": None}]}, [1, {"a": []}], {}, []]
"""Bodies that are sent as JSON text and decoded to the original value."""


def value_types(values: Any) -> Any:
    """Return the types of the values in a map or stream body."""
    if isinstance(values, dict):
        return {name: type(value) for name, value in values.items()}
    return [type(value) for value in values] if isinstance(values, list) else None


def test_each_message_kind_round_trips(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    producer = session.create_producer(queue, priority=7)
    properties: dict[str, Any] = {
        "n": 1,
        "x": 1.5,
        "t": "é",
        "yes": True,
        "b": Byte(1),
        "s": Short(2),
        "i": Int(3),
        "f": Float(0.1),
    }
    count = {} if connection.capabilities.delivery_count == "none" else {"JMSXDeliveryCount": 1}
    for body, kind in SENT:
        producer.send(body, kind=kind, properties=properties, correlation_id="c", reply_to="queue:///back", type="t")
    producer.send(Message(b"\xac\xed", kind=MessageKind.OBJECT))
    consumer = session.create_consumer(queue)
    for body, kind in SENT:
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert (message.kind, message.body) == (kind, body)
        assert value_types(message.body) == value_types(body)
        assert dict(message.properties) == {**properties, **count}
        assert value_types({name: message.properties[name] for name in properties}) == value_types(properties)
        assert (message.correlation_id, str(message.reply_to), message.type) == ("c", "queue:///back", "t")
        assert (message.priority, message.persistent, message.redelivered) == (7, True, False)
        assert str(message.destination) == queue
    serialized = consumer.receive(TIMEOUT)
    assert serialized is not None
    assert (serialized.kind, serialized.body) == (MessageKind.OBJECT, b"\xac\xed")


def test_json_body_survives_round_trip_and_forwarding(connection: Connection, queue: str) -> None:
    """A forwarded message decodes to the same body, and `text` still returns its JSON text."""
    session = connection.create_session()
    producer = session.create_producer(queue)
    consumer = session.create_consumer(queue)
    producer.send_many(JSON)
    for _ in range(2):
        for body in JSON:
            message = consumer.receive(TIMEOUT)
            assert message is not None
            assert (message.kind, message.body) == (MessageKind.TEXT, body)
            assert json.loads(message.text or "") == body
            producer.send(message)
    assert [consumer.receive_body(type(body), TIMEOUT) for body in JSON] == JSON


@pytest.mark.parametrize("size", [5, 15], ids=["5 MiB", "15 MiB"])
def test_large_and_small_messages_arrive_intact_and_in_order(url: str, queue: str, size: int) -> None:
    large = secrets.token_bytes(size << 20)
    with jmsclient.connect(f"{url}{'&' if '?' in url else '?'}max_frame_bytes=16384", request_timeout=60.0) as connection:
        session = connection.create_session()
        producer = session.create_producer(queue)
        for body in (large, b"small", b"small"):
            producer.send(body)
        consumer = session.create_consumer(queue)
        received = [consumer.receive(30) for _ in range(3)]
    assert [None if message is None else message.delivery_count for message in received] in ([1, 1, 1], [-1, -1, -1])
    digests = [hashlib.sha256(message.body).hexdigest() if message is not None else None for message in received]  # type: ignore[arg-type]
    assert digests == [hashlib.sha256(body).hexdigest() for body in (large, b"small", b"small")]


def test_many_messages_arrive_in_order(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    session.create_producer(queue, persistent=False).send_many(str(number) for number in range(3000))
    consumer = session.create_consumer(queue, prefetch=100)
    assert bodies(consumer, 3000) == [str(number) for number in range(3000)]
    assert consumer.receive(0.0) is None or connection.capabilities.drain != "yes"


def test_expired_message_is_not_delivered(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    producer = session.create_producer(queue)
    producer.send("dead", time_to_live=0.2)
    message_id = producer.send("alive", time_to_live=60)
    time.sleep(0.3)  # lets the first message expire
    message = session.create_consumer(queue).receive(TIMEOUT)
    assert message is not None
    assert (message.body, message.message_id) == ("alive", message_id)
    assert message.expiration is not None
    assert time.time() < message.expiration < time.time() + 61


# -- counts and settlement ----------------------------------------------------------------------------------------------


def test_recover_marks_message_as_redelivered(connection: Connection, queue: str) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT)
    session.create_producer(queue).send("again")
    consumer = session.create_consumer(queue)
    first = consumer.receive(TIMEOUT)
    assert first is not None
    session.recover()
    second = consumer.receive(TIMEOUT)
    assert second is not None
    second.acknowledge()
    counts = (first.delivery_count, second.delivery_count)
    if connection.capabilities.delivery_count == "none":
        assert counts == (-1, -1)
    else:
        assert counts == (1, 2)
        assert (first.redelivered, second.redelivered) == (False, True)


def test_repeated_recover_reaches_broker_delivery_limit(url: str) -> None:
    queue = f"queue:///max3.{secrets.token_hex(6)}"
    with jmsclient.connect(url) as connection:
        if connection.metadata.provider_name not in ("apache-activemq-artemis", "Apache Qpid Broker-J Core"):
            return  # the other brokers have no delivery limit over AMQP 1.0
        session = connection.create_session(AcknowledgeMode.CLIENT)
        sent = session.create_producer(queue).send("poison")
        consumer = session.create_consumer(queue)
        for attempt in (1, 2, 3):
            message = consumer.receive(TIMEOUT)
            assert message is not None
            assert message.delivery_count == attempt
            session.recover()
        assert consumer.receive(0.0) is None
        dead = session.create_consumer("queue:///DLQ")
        while (message := dead.receive(TIMEOUT)) is not None and message.message_id != sent:
            message.acknowledge()
        assert message is not None
        message.acknowledge()


def test_consumer_close_releases_unread_messages(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    session.create_producer(queue).send_many(str(number) for number in range(50))
    with session.create_consumer(queue, prefetch=20) as first:
        assert bodies(first, 3) == ["0", "1", "2"]
    second = session.create_consumer(queue)
    received = [second.receive(TIMEOUT) for _ in range(47)]
    assert sorted(int(str(message.body)) for message in received if message is not None) == list(range(3, 50))
    if connection.capabilities.release_without_count:
        assert [message.delivery_count for message in received if message is not None] == [1] * 47


def test_at_most_once_delivers_all_and_rejects_client_mode(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    session.create_producer(queue, persistent=False).send_many(str(number) for number in range(20))
    consumer = session.create_consumer(queue, prefetch=5, at_most_once=True)
    assert bodies(consumer, 20) == [str(number) for number in range(20)]
    with pytest.raises(ConfigurationError):
        connection.create_session(AcknowledgeMode.CLIENT).create_consumer(queue, at_most_once=True)


# -- optional features -------------------------------------------------------------------------------------------------


def test_selector_filters_messages_if_supported(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    producer = session.create_producer(queue)
    for number in range(4):
        producer.send(str(number), properties={"n": number})
    if not supports(connection, "selectors"):
        with pytest.raises(UnsupportedFeatureError, match="selector"):
            session.create_consumer(queue, "n > 1")
        return
    with session.create_consumer(queue, "n > 1 AND JMSDeliveryMode = 'PERSISTENT'") as consumer:
        assert bodies(consumer, 2) == ["2", "3"]
    with pytest.raises(InvalidSelectorError):
        session.create_consumer(queue, "n >")
    assert bodies(session.create_consumer(queue), 2) == ["0", "1"]


def test_browser_lists_messages_without_consuming_if_supported(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    session.create_producer(queue).send_many(str(number) for number in range(30))
    if not supports(connection, "browse"):
        with pytest.raises(UnsupportedFeatureError, match="browse"):
            session.create_browser(queue)
        return
    for _ in range(2):
        assert [message.body for message in session.create_browser(queue)] == [str(number) for number in range(30)]
    assert bodies(session.create_consumer(queue), 30) == [str(number) for number in range(30)]


@pytest.mark.rule("IF-28")
def test_transactions_commit_and_roll_back_if_supported(connection: Connection, queue: str) -> None:
    if not supports(connection, "transactions"):
        with pytest.raises(UnsupportedFeatureError, match="does not support transactions"):
            connection.create_session(AcknowledgeMode.TRANSACTED)
        return
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    watcher = connection.create_session()
    producer = session.create_producer(queue)
    producer.send("one")
    seen = watcher.create_consumer(queue)
    assert seen.receive(0.0) is None
    session.rollback()
    producer.send("two")
    session.commit()
    assert bodies(seen, 1) == ["two"]
    seen.close()
    producer.send("three")
    session.commit()
    consumer = session.create_consumer(queue)
    for count in (1, 2):
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.body == "three"
        if connection.capabilities.delivery_count == "none":
            assert message.delivery_count == -1
        else:
            assert (message.delivery_count, message.redelivered) == (count, count > 1)
        producer.send("answer")
        if count == 1:
            session.rollback()
    session.commit()
    assert bodies(consumer, 1) == ["answer"], "of both answers only the committed one is there"
    session.commit()
    assert consumer.receive(0.0) is None


def test_topic_delivers_to_all_current_subscribers(connection: Connection, topic: str) -> None:
    session = connection.create_session()
    producer = session.create_producer(topic)
    producer.send("nobody listens")
    first, second = session.create_consumer(topic), session.create_consumer(topic)
    producer.send("news")
    for consumer in (first, second):
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert (message.body, str(message.destination)) == ("news", topic)


def test_no_local_skips_messages_from_same_connection(connection: Connection, url: str, topic: str) -> None:
    session = connection.create_session()
    if connection.metadata.provider_name.lower().startswith("rabbitmq"):
        with pytest.raises(UnsupportedFeatureError, match="no_local"):
            session.create_consumer(topic, no_local=True)
        return
    consumer = session.create_consumer(topic, no_local=True)
    session.create_producer(topic).send("our own")
    with jmsclient.connect(url) as other:
        other.create_session().create_producer(topic).send("another's")
    assert bodies(consumer, 1) == ["another's"]


def test_durable_subscription_keeps_messages_until_unsubscribe(connection: Connection, topic: str) -> None:
    session = connection.create_session()
    name = f"sub-{secrets.token_hex(4)}"
    if not supports(connection, "durable_subscriptions"):
        with pytest.raises(UnsupportedFeatureError, match="durable"):
            session.create_durable_consumer(topic, name)
        return
    producer = session.create_producer(topic)
    session.create_durable_consumer(topic, name).close()
    producer.send("kept")
    consumer = session.create_durable_consumer(topic, name)
    with pytest.raises(jmsclient.errors.IllegalStateError):
        session.unsubscribe(name)
    assert bodies(consumer, 1) == ["kept"]
    consumer.close()
    session.unsubscribe(name)
    with pytest.raises(InvalidDestinationError):
        session.unsubscribe(name)
    producer.send("lost")
    with session.create_durable_consumer(topic, name) as again:
        assert again.receive(0.0) is None
    session.unsubscribe(name)


@pytest.mark.parametrize("no_local", [False, True])
def test_reopened_subscription_keeps_its_backlog(connection: Connection, url: str, topic: str, no_local: bool) -> None:
    if not supports(connection, "durable_subscriptions", "selectors"):
        return
    session = connection.create_session()
    definition = {"topic": topic, "name": f"sub-{secrets.token_hex(4)}", "selector": " a IS NULL ", "no_local": no_local}
    if no_local and "Broker-J" in connection.metadata.provider_name:
        with pytest.raises(UnsupportedFeatureError, match="keeps no messages"):
            session.create_durable_consumer(**definition)
        return
    session.create_durable_consumer(**definition).close()
    with jmsclient.connect(url) as other:
        other.send(topic, "kept")
    if supports(connection, "verifies_subscriptions"):
        for change in ({"selector": "a  IS NULL"}, {"selector": None}, {"no_local": not no_local}):
            with pytest.raises(JmsClientError, match=r"would delete its waiting messages|keeps no messages"):
                session.create_durable_consumer(**definition | change)
    with session.create_durable_consumer(**definition) as consumer:
        assert bodies(consumer, 1) == ["kept"]
    session.unsubscribe(definition["name"])


def test_shared_subscription_delivers_each_message_once(connection: Connection, topic: str) -> None:
    session = connection.create_session()
    name = f"shared-{secrets.token_hex(4)}"
    if not supports(connection, "shared_subscriptions"):
        with pytest.raises(UnsupportedFeatureError, match="shared"):
            session.create_shared_consumer(topic, name)
        return
    consumers = [session.create_shared_consumer(topic, name, prefetch=2) for _ in range(2)]
    producer = session.create_producer(topic)
    for number in range(10):
        producer.send(str(number))
    received: list[Any] = []
    end = time.monotonic() + TIMEOUT
    while len(received) < 10 and time.monotonic() < end:
        received += [message.body for consumer in consumers if (message := consumer.receive(0.05)) is not None]
    assert sorted(received) == [str(number) for number in range(10)], "each message once"


def test_unsubscribe_ignores_non_durable_subscription_with_same_name(connection: Connection, topic: str) -> None:
    """A shared non-durable subscription is distinct from a durable subscription of the same name (Jakarta Messaging 4.11)."""
    session = connection.create_session()
    name = f"sub-{secrets.token_hex(4)}"
    if not supports(connection, "shared_subscriptions", "durable_subscriptions"):
        return
    session.create_durable_consumer(topic, name).close()
    shared = session.create_shared_consumer(topic, name)
    session.unsubscribe(name)
    with pytest.raises(InvalidDestinationError):
        session.unsubscribe(name)
    session.create_producer(topic).send("still heard")
    assert bodies(shared, 1) == ["still heard"]


@pytest.mark.parametrize("client_id", [True, False], ids=["client id", "no client id"])
def test_shared_durable_subscription_persists_until_unsubscribe(url: str, topic: str, client_id: bool) -> None:
    """Unsubscribe fails while any consumer is open, and otherwise deletes the pending messages (Jakarta Messaging 4.11.4)."""
    name = f"shared-{secrets.token_hex(4)}"
    identity = f"live-{secrets.token_hex(4)}" if client_id else None
    with jmsclient.connect(url, client_id=identity) as first:
        session = first.create_session()
        if not supports(first, "shared_subscriptions", "durable_subscriptions"):
            with pytest.raises(UnsupportedFeatureError, match=r"shared|durable"):
                session.create_shared_durable_consumer(topic, name)
            if not client_id:
                with pytest.raises(UnsupportedFeatureError, match=r"durable|client_id="):
                    session.unsubscribe(name)
            return
        session.create_shared_durable_consumer(topic, name).close()
        session.create_producer(topic).send("kept")
    with jmsclient.connect(url, client_id=identity) as second:
        session = second.create_session()
        with session.create_shared_durable_consumer(topic, name) as consumer:
            assert bodies(consumer, 1) == ["kept"]
            with pytest.raises(jmsclient.errors.IllegalStateError):
                session.unsubscribe(name)
            if not client_id:  # a client id is exclusive to one connection
                with jmsclient.connect(url) as other, pytest.raises(jmsclient.errors.IllegalStateError):
                    other.create_session().unsubscribe(name)
        session.create_producer(topic).send("waits")
        session.unsubscribe(name)
        with pytest.raises(InvalidDestinationError):
            session.unsubscribe(name)
        with session.create_shared_durable_consumer(topic, name) as again:
            assert again.receive(0.0) is None, "it is another subscription"
        session.unsubscribe(name)


def test_temporary_queue_delivers_and_can_be_deleted(connection: Connection) -> None:
    session = connection.create_session()
    if connection.metadata.provider_name == "RabbitMQ" and connection.metadata.provider_version.startswith("3"):
        with pytest.raises(UnsupportedFeatureError, match="temporary"):
            session.create_temporary_queue()
        return
    temporary = session.create_temporary_queue()
    consumer = session.create_consumer(temporary)
    session.create_producer(temporary).send("answer")
    assert bodies(consumer, 1) == ["answer"]
    with pytest.raises(jmsclient.errors.IllegalStateError):
        temporary.delete()
    consumer.close()
    temporary.delete()
    temporary.delete()


def test_delivery_delay_is_applied_if_supported(connection: Connection, queue: str) -> None:
    session = connection.create_session()
    if not supports(connection, "delayed_delivery"):
        with pytest.raises(UnsupportedFeatureError, match="delayed delivery"):
            session.create_producer(queue, delivery_delay=1.0)
        return
    consumer = session.create_consumer(queue)
    start = time.monotonic()
    session.create_producer(queue, delivery_delay=0.5).send("later")
    assert bodies(consumer, 1) == ["later"]
    assert time.monotonic() - start >= 0.45


def test_concurrent_sessions_share_one_io_thread(connection: Connection, queue: str) -> None:
    """Sessions of one connection work at the same time and share its one I/O thread."""
    before = set(threading.enumerate())  # includes the I/O threads of this connection and of earlier tests
    received: list[list[Any]] = [[], []]

    def take(number: int) -> None:
        session = connection.create_session()
        with session.create_consumer(queue, prefetch=10) as consumer:
            while len(received[0]) + len(received[1]) < 200:
                message = consumer.receive(0.1)
                if message is not None:
                    received[number].append(message.body)

    threads = [threading.Thread(target=take, args=(number,)) for number in range(2)]
    for thread in threads:
        thread.start()
    connection.create_session().create_producer(queue).send_many(str(number) for number in range(200))
    for thread in threads:
        thread.join(30)
    assert sorted(map(int, received[0] + received[1])) == list(range(200))
    assert not [thread for thread in set(threading.enumerate()) - before if thread.name.startswith("jmsclient-amqp-io")]


# -- refusals and failures ---------------------------------------------------------------------------------------------


def test_missing_or_forbidden_queue_raises_and_keeps_session_usable(artemis_url: str) -> None:
    with jmsclient.connect(artemis_url) as connection:
        session = connection.create_session()
        with pytest.raises(InvalidDestinationError, match=r"absent\.queue"):
            session.create_consumer("queue:///absent.queue")
        with pytest.raises(ConfigurationError, match="user's permissions"):
            session.create_consumer("queue:///forbidden.queue")
        with pytest.raises(ConfigurationError, match="user's permissions"):
            session.create_producer("queue:///forbidden.queue").send("x")
        session.create_consumer("queue:///live.still")


def test_missing_queue_or_exchange_raises_on_broker_j(broker_j_url: str) -> None:
    """Broker-J does not create these destinations on demand. The error suggests a fix, and the session stays usable."""
    with jmsclient.connect(broker_j_url) as connection:
        session = connection.create_session()
        for wrong in ("queue:///nosuch.queue", "topic:///nosuch.topic"):
            with pytest.raises(InvalidDestinationError, match=r"nosuch\..*create the destination on the broker"):
                session.create_consumer(wrong)
            with pytest.raises(InvalidDestinationError, match=r"nosuch\..*create the destination on the broker"):
                session.create_producer(wrong).send("x")
        assert session.create_consumer("queue:///live.still").receive(0.0) is None


@pytest.mark.parametrize("client_id", [True, False], ids=["client id", "no client id"])
def test_unsubscribe_without_permission_raises_and_keeps_the_messages(artemis: Any, client_id: bool) -> None:
    name = f"sub-{secrets.token_hex(4)}"
    topic = jmsclient.Topic(f"{STRICT}{name}")
    identity = f"live-{secrets.token_hex(4)}" if client_id else None
    subscribe = jmsclient.Session.create_durable_consumer if client_id else jmsclient.Session.create_shared_durable_consumer
    with jmsclient.connect(artemis.url, client_id=identity) as administrator:
        administrator.administration.create_topic(topic.name)
        subscribe(administrator.create_session(), topic, name).close()
        administrator.send(topic, "kept")
    with (
        jmsclient.connect(artemis.as_application(artemis.url), client_id=identity) as application,
        pytest.raises(JmsClientError, match="permission"),
    ):
        application.create_session().unsubscribe(name)
    with jmsclient.connect(artemis.url, client_id=identity) as administrator:
        session = administrator.create_session()
        with subscribe(session, topic, name) as consumer:
            assert bodies(consumer, 1) == ["kept"]
        session.unsubscribe(name)


def test_send_to_full_address_times_out_waiting_for_credit(artemis_url: str) -> None:
    queue = f"queue:///full.{secrets.token_hex(4)}"
    with jmsclient.connect(artemis_url) as connection:
        session = connection.create_session()
        producer = session.create_producer(queue, send_timeout=0.5, persistent=False)
        error: JmsClientError | None = None
        for _ in range(3000):
            start = time.monotonic()
            try:
                producer.send(b"x" * 1000)
            except (ResourceAllocationError, SendError) as caught:
                error = caught
                break
        assert isinstance(error, ResourceAllocationError)
        assert 0.4 < time.monotonic() - start < 10.0


def test_unacknowledged_messages_survive_broker_kill(artemis: Any, connect_to: Callable[..., Client]) -> None:
    queue = Queue(f"live.{secrets.token_hex(6)}")
    client = connect_to(artemis.url)
    client.send(*map(str, range(10)), to=queue, persistent=True)
    receiver, sink = client.receive(destination=queue)
    receiver.request(5)
    receiver.settle(wait_for(sink, 5)[:3], ACCEPT)
    client.session.flush(client.deadline())
    artemis.kill()
    wait_for_loss(client)
    receiver.settle(sink.arrivals, ACCEPT)
    artemis.start()
    again = connect_to(artemis.url)
    receiver, sink = again.receive(destination=queue)
    receiver.request(10)
    wait_for(sink, 7)
    receiver.drain(again.deadline())
    # Accepted messages may be redelivered, because Artemis writes acknowledgements to its journal with a delay.
    assert sink.bodies[-7:] == ["3", "4", "5", "6", "7", "8", "9"]


def test_frozen_broker_is_detected_by_idle_timeout(artemis: Any, connect_to: Callable[..., Client]) -> None:
    client = connect_to(f"{artemis.url}?idle_timeout=2")
    client.receive(destination=Queue("live.frozen"))
    artemis.send_signal(signal.SIGSTOP)
    try:
        start = time.monotonic()
        assert "idle timeout" in str(wait_for_loss(client))
        assert time.monotonic() - start < 10.0
    finally:
        artemis.send_signal(signal.SIGCONT)


def test_connection_loss_before_commit_rolls_back(artemis: Any, connect_to: Callable[..., Client]) -> None:
    queue = Queue(f"live.{secrets.token_hex(6)}")
    client = connect_to(artemis.url, transacted=True)
    client.send("never", to=queue)
    cut(client.transport)
    wait_for_loss(client)
    with pytest.raises(TransactionRolledBackError):
        client.session.commit(client.deadline())
    client.session.rollback(redelivery_delay=0.0, deadline=client.deadline())
    again = connect_to(artemis.url)
    receiver, sink = again.receive(destination=queue)
    receiver.request(1)
    receiver.drain(again.deadline())
    assert sink.arrivals == []


@pytest.mark.rule("IF-40")
@pytest.mark.timeout(300, method="thread")  # the test raises from its own signal handler
def test_signal_handler_exceptions_leave_no_message_unacknowledged(artemis_url: str, queue: str) -> None:
    count = 4000
    received: list[int] = []
    message: Message | None = None
    ended = False

    def record() -> None:
        """Record the current message. This is idempotent, because a signal may interrupt it too."""
        nonlocal message
        if message is not None:
            number = int(str(message.body))
            if received[-1:] != [number]:
                received.append(number)
            message = None

    def take() -> None:
        nonlocal message, ended
        while (message := consumer.receive(1.0 if len(received) >= count - 2 else TIMEOUT)) is not None:
            record()
        ended = True

    with jmsclient.connect(artemis_url) as connection, inject_signals(0.0005, 0.0025) as injector:
        session = connection.create_session()
        session.create_producer(queue).send_many(str(number) for number in range(count))
        consumer = session.create_consumer(queue)
        end = time.monotonic() + 60
        interrupts = 0
        while not ended and time.monotonic() < end:
            if len(received) < count - 2:  # inject signals until the final wait
                interrupts += injector.interrupts_call(take)
            else:
                take()
            record()
        assert received == sorted(set(received)), "in order, none twice"
        assert len(received) >= count - 2, "one may be struck after it was returned and before it was stored"
        assert interrupts > 20
        start = time.monotonic()
        session.close()
        assert time.monotonic() - start < 10.0
        assert connection.create_session().create_consumer(queue).receive(0.0) is None, "each was acknowledged"


def wait_for_loss(client: Client) -> Exception:
    """Wait until the connection is lost, and return the error."""
    wait_until(lambda: client.listener.losses, message="the loss was not reported")
    return client.listener.losses[0]


# -- a worker -----------------------------------------------------------------------------------------------------------


def test_trigger_handles_each_message_once(url: str, queue: str, tmp_path: Path) -> None:
    seen: list[int] = []
    worker = jmsclient.Worker(url, history=f"sqlite:{tmp_path / 'history.db'}")
    with jmsclient.connect(url) as connection:
        producer = connection.create_session().create_producer(queue)
        for number in [*range(40), *range(0, 40, 4)]:  # some messages are sent twice
            producer.send({"n": number}, properties={"uuid": f"order-{number}"})

    @worker.trigger(queue, concurrency=2)
    def handle(order: dict, delivery: jmsclient.Delivery) -> None:  # type: ignore[type-arg]
        seen.append(order["n"])
        delivery.send(f"{queue}.done", str(order["n"]))

    with worker:
        (trigger,) = worker.triggers.values()
        wait_until(lambda: trigger.counters["duplicate"] >= 10, message=lambda: trigger.counters)
    assert sorted(seen) == list(range(40))
    with jmsclient.connect(url) as connection:
        session = connection.create_session()
        assert len(bodies(session.create_consumer(f"{queue}.done"), 40)) == 40
        assert session.create_consumer(queue).receive(0.1) is None
