"""Topics, durable and shared subscriptions, client ids, no-local and unsubscribe (Jakarta Messaging 4.11, 6.1.2, 8.3)."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import (
    AcknowledgeMode,
    ConfigurationError,
    Connection,
    IllegalStateError,
    InvalidDestinationError,
    InvalidSelectorError,
    Message,
    MessageConsumer,
    Session,
    Topic,
    UnsupportedFeatureError,
    connect,
)
from jmsclient.testing.scripted.backend import ScriptedBackend
from tests.support.waiting import wait_until

PRICES = "topic:///prices"


@pytest.fixture
def url() -> str:
    return f"embedded:test-{secrets.token_hex(8)}"


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with connect(url, client_id="desk-1") as connection:
        yield connection


@pytest.fixture
def session(connection: Connection) -> Session:
    return connection.create_session()


@pytest.fixture
def publish(other: Connection) -> Callable[..., list[str]]:
    """Return a function that publishes texts from another connection."""
    producer = other.create_session().create_producer(PRICES)
    return lambda *texts: producer.send_many(texts)


def texts(consumer: MessageConsumer, wait: float = 0.0) -> list[str | None]:
    received = []
    while (message := consumer.receive(wait)) is not None:
        received.append(message.text)
    return received


# -- topics --------------------------------------------------------------------------------------------------------------


def test_each_consumer_of_a_topic_gets_each_message(session: Session, publish: Any) -> None:
    publish("before")
    first, second = session.create_consumer(PRICES), session.create_consumer(Topic("prices"))
    publish("a", "b")
    assert (texts(first), texts(second)) == (["a", "b"], ["a", "b"])


@pytest.mark.parametrize("factory", ["create_consumer", "create_durable_consumer"])
def test_no_local_skips_messages_published_by_same_connection(session: Session, publish: Any, factory: str) -> None:
    names = () if factory == "create_consumer" else ("mine",)
    consumer = getattr(session, factory)(PRICES, *names, no_local=True)
    session.create_producer(PRICES).send("own")
    publish("theirs")
    assert texts(consumer) == ["theirs"]


# -- durable -------------------------------------------------------------------------------------------------------------


def test_durable_subscription_stores_messages_without_consumer(url: str, publish: Any) -> None:
    """The client id and the name identify the subscription, so a new connection with the same client id resumes it."""
    with connect(url, client_id="desk-2") as own_connection:
        own_connection.create_session().create_durable_consumer(PRICES, "all").close()
    publish("a", "b")
    with connect(url, client_id="desk-2") as own_connection:
        consumer = own_connection.create_session().create_durable_consumer(PRICES, "all")
        assert texts(consumer) == ["a", "b"]
        consumer.close()
        own_connection.create_session().unsubscribe("all")
    publish("c")
    with connect(url, client_id="desk-2") as own_connection:
        assert texts(own_connection.create_session().create_durable_consumer(PRICES, "all")) == []


def test_unacknowledged_durable_messages_are_redelivered(connection: Connection, publish: Any) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_durable_consumer(PRICES, "all")
    publish("a", "b")
    assert consumer.receive(10) is not None
    session.close()
    again = connection.create_session().create_durable_consumer(PRICES, "all")
    received = [again.receive(10) for _ in range(2)]
    assert [(message.text, message.delivery_count) for message in received if message is not None] == [("a", 2), ("b", 1)]


def test_durable_consumer_takes_part_in_transaction(connection: Connection, publish: Any) -> None:
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    consumer = session.create_durable_consumer(PRICES, "all")
    publish("a")
    assert texts(consumer) == ["a"]
    session.rollback()
    assert texts(consumer) == ["a"]
    session.commit()
    assert texts(consumer) == []


@pytest.mark.parametrize(
    ("method", "change"),
    [
        ("create_durable_consumer", {"selector": "JMSPriority > 1"}),
        ("create_durable_consumer", {"topic": "topic:///other"}),
        ("create_durable_consumer", {"no_local": True}),
        ("create_shared_durable_consumer", {"selector": None}),
    ],
)
def test_changed_subscription_is_refused_until_it_is_unsubscribed(session: Session, publish: Any, method: str, change: Any) -> None:
    subscribe, definition = getattr(session, method), {"topic": PRICES, "name": "all", "selector": "JMSPriority>1"}
    subscribe(**definition).close()
    publish("a")
    with pytest.raises(ConfigurationError, match=r"would delete its waiting messages.* session\.unsubscribe\('all'\)"):
        subscribe(**definition | change)
    with subscribe(**definition) as consumer:
        assert texts(consumer) == ["a"]
    session.unsubscribe("all")
    assert texts(subscribe(**definition | change)) == []


def test_durable_subscription_needs_a_client_id(other: Connection) -> None:
    assert other.client_id is None
    session = other.create_session()
    with pytest.raises(IllegalStateError, match="client_id"):
        session.create_durable_consumer(PRICES, "all")
    session.create_shared_durable_consumer(PRICES, "all")  # the client id is optional here (Jakarta Messaging 4.11.4)


def test_duplicate_client_id_is_refused(url: str, connection: Connection) -> None:
    with pytest.raises(IllegalStateError, match="desk-1"):
        connect(url, client_id="desk-1")
    connection.close()
    connect(url, client_id="desk-1").close()


def test_client_id_cannot_be_set_after_connect(connection: Connection, other: Connection) -> None:
    for candidate in (connection, other):
        before = candidate.client_id
        with pytest.raises(IllegalStateError, match=r"'desk-9'.*connect\(client_id=…\)"):
            candidate.client_id = "desk-9"
        assert candidate.client_id == before


@pytest.mark.parametrize("client_id", ["", "  ", 7])
def test_client_id_must_be_non_blank_string(url: str, client_id: Any) -> None:
    with pytest.raises(ConfigurationError, match="client_id"):
        connect(url, client_id=client_id)


def test_unshared_durable_subscription_allows_one_consumer(session: Session) -> None:
    with session.create_durable_consumer(PRICES, "all"), pytest.raises(IllegalStateError, match="all"):
        session.create_durable_consumer(PRICES, "all")


# -- shared --------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("factory", ["create_shared_consumer", "create_shared_durable_consumer"])
def test_shared_subscription_delivers_each_message_once(connection: Connection, publish: Any, factory: str) -> None:
    consumers = [getattr(connection.create_session(), factory)(PRICES, "work", prefetch=1) for _ in range(2)]
    unshared = connection.create_session().create_consumer(PRICES)
    publish(*map(str, range(10)))
    received: list[str | None] = []
    while messages := [message for consumer in consumers if (message := consumer.receive(0)) is not None]:
        received += [message.text for message in messages]
    assert sorted(map(str, received)) == [str(number) for number in range(10)]
    assert len(texts(unshared)) == 10


def test_shared_subscription_ends_with_its_last_consumer(session: Session, publish: Any) -> None:
    first, second = session.create_shared_consumer(PRICES, "work"), session.create_shared_consumer(PRICES, "work")
    first.close()
    publish("a")
    second.close()
    publish("b")
    assert texts(session.create_shared_consumer(PRICES, "work")) == []


def test_shared_durable_subscription_stores_messages_without_consumer(session: Session, publish: Any) -> None:
    session.create_shared_durable_consumer(PRICES, "work").close()
    publish("a")
    assert texts(session.create_shared_durable_consumer(PRICES, "work")) == ["a"]


def test_shared_subscription_name_cannot_be_used_unshared(session: Session) -> None:
    session.create_shared_durable_consumer(PRICES, "work").close()
    with pytest.raises(IllegalStateError, match="shared"):
        session.create_durable_consumer(PRICES, "work")


def test_shared_consumers_must_use_the_same_selector(session: Session) -> None:
    with session.create_shared_consumer(PRICES, "work", "a = 1"), pytest.raises(IllegalStateError, match="selector"):
        session.create_shared_consumer(PRICES, "work", "a = 2")


# -- listeners, unsubscribing, refusals ----------------------------------------------------------------------------------


@pytest.mark.parametrize("factory", ["create_durable_consumer", "create_shared_consumer", "create_shared_durable_consumer"])
def test_subscription_accepts_listener_at_creation(session: Session, publish: Any, factory: str) -> None:
    received: list[str | None] = []

    def listen(message: Message) -> None:
        received.append(message.text)

    getattr(session, factory)(PRICES, "work", "JMSPriority = 4", listener=listen, prefetch=3)
    publish("a", "b")
    wait_until(lambda: received == ["a", "b"])


def test_unsubscribe_refuses_active_or_unknown_subscription(connection: Connection, publish: Any) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT)
    consumer = session.create_durable_consumer(PRICES, "all")
    with pytest.raises(IllegalStateError, match="consumer"):
        session.unsubscribe("all")
    publish("a")
    assert consumer.receive(10) is not None
    consumer.close()
    for use in (session.unsubscribe, lambda name: session.create_durable_consumer(PRICES, name)):
        with pytest.raises(IllegalStateError, match="acknowledged"):
            use("all")
    session.acknowledge()
    session.unsubscribe("all")
    with pytest.raises(InvalidDestinationError, match="all"):
        session.unsubscribe("all")


def test_unsubscribe_keeps_non_durable_subscription_with_same_name(session: Session, publish: Any) -> None:
    session.create_durable_consumer(PRICES, "all").close()
    shared = session.create_shared_consumer(PRICES, "all")
    session.unsubscribe("all")
    with pytest.raises(InvalidDestinationError, match="all"):
        session.unsubscribe("all")
    publish("a")
    assert texts(shared) == ["a"]


@pytest.mark.parametrize("factory", ["create_durable_consumer", "create_shared_consumer", "create_shared_durable_consumer"])
@pytest.mark.parametrize(
    ("topic", "name", "selector", "error"),
    [
        ("prices", "n", None, InvalidDestinationError),  # a bare name is a queue
        ("queue:///prices", "n", None, InvalidDestinationError),
        (PRICES, "", None, ConfigurationError),
        (PRICES, " ", None, ConfigurationError),
        (PRICES, None, None, ConfigurationError),
        (PRICES, "n", "a = ", InvalidSelectorError),
    ],
)
def test_invalid_subscription_arguments_are_refused(
    session: Session, factory: str, topic: str, name: str, selector: str | None, error: type[Exception]
) -> None:
    with pytest.raises(error):
        getattr(session, factory)(topic, name, selector)


@pytest.mark.parametrize(
    ("missing", "factory"),
    [
        ("topics", "create_consumer"),
        ("topics", "create_durable_consumer"),
        ("durable_subscriptions", "create_durable_consumer"),
        ("durable_subscriptions", "create_shared_durable_consumer"),
        ("shared_subscriptions", "create_shared_consumer"),
        ("shared_subscriptions", "create_shared_durable_consumer"),
    ],
)
def test_each_subscription_type_requires_broker_support(connection: Connection, missing: str, factory: str) -> None:
    connection._core.transport.capabilities = replace(connection.capabilities, **{missing: False})
    session = connection.create_session()
    names = () if factory == "create_consumer" else ("n",)
    with pytest.raises(UnsupportedFeatureError, match=missing.replace("_", " ")):
        getattr(session, factory)(PRICES, *names)


def test_unsubscribe_needs_durable_subscriptions() -> None:
    with (
        ScriptedBackend() as backend,
        connect(backend.url) as own_connection,
        pytest.raises(UnsupportedFeatureError, match="durable"),
    ):
        own_connection.create_session().unsubscribe("all")


@pytest.mark.slow
def test_only_creating_connection_consumes_from_temporary_topic(session: Session, other: Connection) -> None:
    ticker = session.create_temporary_topic()
    consumer = session.create_consumer(ticker)
    other.create_session().create_producer(ticker).send("a")
    assert texts(consumer, 1) == ["a"]
    with pytest.raises(InvalidDestinationError):
        other.create_session().create_consumer(ticker)
    with pytest.raises(IllegalStateError):
        ticker.delete()
    consumer.close()
    ticker.delete()
