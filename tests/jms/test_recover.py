"""`recover` while the application processes a message, and the redelivery delay (IF-14, IF-39, TR-67)."""

from __future__ import annotations

import queue as queues
import threading
from collections.abc import Callable
from dataclasses import replace

import pytest

from jmsclient import AcknowledgeMode, Connection, Message, MessageConsumer, Session, UnsupportedFeatureError, connect
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.registry import parse_failover_urls, parse_url
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]
AUTO, DUPS_OK, CLIENT = AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK, AcknowledgeMode.CLIENT
KEPT, TAKEN = "queue:///Q", "queue:///Q?readAheadAllowed=YES"
Deliveries = list[tuple[str | None, int, bool]]


def listens(session: Session, queue: str, received: Deliveries, done: threading.Event) -> None:
    """Consume with a listener that calls `recover` for the first message only."""

    def listen(message: Message) -> None:
        received.append((message.text, message.delivery_count, message.redelivered))
        if len(received) == 1:
            session.recover()
        if message.text == "c":
            done.set()

    session.create_consumer(queue, listener=listen)


def listens_and_raises(session: Session, queue: str, received: Deliveries, done: threading.Event) -> None:
    """Consume with a listener that calls `recover` and then raises. The error must not cause a second redelivery."""

    def listen(message: Message) -> None:
        received.append((message.text, message.delivery_count, message.redelivered))
        if len(received) == 1:
            session.recover()
            raise ValueError("after that")
        if message.text == "c":
            done.set()

    session.create_consumer(queue, listener=listen)


def iterates(session: Session, queue: str, received: Deliveries, done: threading.Event) -> None:
    consumer = session.create_consumer(queue)
    for message in consumer:
        received.append((message.text, message.delivery_count, message.redelivered))
        if len(received) == 1:
            session.recover()
        if message.text == "c":
            consumer.close()
            done.set()


@pytest.mark.rule("IF-39")
@pytest.mark.parametrize("queue", [KEPT, TAKEN], ids=["kept", "taken"])
@pytest.mark.parametrize("mode", [AUTO, DUPS_OK])
@pytest.mark.parametrize("consume", [listens, listens_and_raises, iterates])
@pytest.mark.slow_except(5)
def test_recover_redelivers_the_current_message(
    connection: Connection,
    put: Put,
    remaining_messages: RemainingMessages,
    consume: Callable[..., None],
    mode: AcknowledgeMode,
    queue: str,
) -> None:
    """The message is redelivered once, in order, with a higher delivery count."""
    put("a", "b", "c", persistent=False)
    received: Deliveries = []
    done = threading.Event()
    session = connection.create_session(mode)
    consume(session, queue, received, done)
    assert done.wait(20)
    session.close()
    assert received == [("a", 1, False), ("a", 2, True), ("b", 1, False), ("c", 1, False)]
    assert remaining_messages() == []


# -- redelivery delay --


def texts(consumer: MessageConsumer) -> list[tuple[str | None, int]]:
    """Receive the messages that are available now, and return their texts and delivery counts."""
    messages = []
    while (message := consumer.receive(0)) is not None:
        messages.append((message.text, message.delivery_count))
    return messages


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize("elsewhere", [True, False])
def test_recovered_messages_are_redelivered_after_session_delay(
    clocked_connection: Connection, clock: ManualClock, put: Put, remaining_messages: RemainingMessages, elsewhere: bool
) -> None:
    """The broker applies the delay if it can, and otherwise the client holds the messages. Undelivered messages are not delayed."""
    put("a", "b", "c")
    session = clocked_connection.create_session(CLIENT, redelivery_delay=2.0)
    consumer = session.create_consumer("Q")
    old = consumer.receive(10)
    assert old is not None
    assert consumer.receive(10) is not None
    session.recover()
    assert texts(consumer) == [("c", 1)]
    clock.advance(1.9)
    assert texts(consumer) == []
    assert remaining_messages() == []
    session.acknowledge()
    old.acknowledge()  # belongs to the recovered delivery and must not affect the redelivery
    if elsewhere:
        consumer.close()
        consumer = clocked_connection.create_session().create_consumer("Q")
    clock.advance(0.2)
    messages = [consumer.receive(10), consumer.receive(10)]
    assert [(message.text, message.delivery_count) for message in messages if message] == [("a", 2), ("b", 2)]


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize("queue", [KEPT, TAKEN], ids=["kept", "taken"])
def test_recover_in_listener_applies_redelivery_delay(
    clocked_connection: Connection, clock: ManualClock, put: Put, queue: str
) -> None:
    put("a", "b", persistent=False)
    received: queues.Queue[tuple[str | None, int]] = queues.Queue()
    session = clocked_connection.create_session(redelivery_delay=2.0)

    def listen(message: Message) -> None:
        if message.text == "a" and not message.redelivered:
            session.recover()
        received.put((message.text, message.delivery_count))

    session.create_consumer(queue, listener=listen)
    assert [received.get(timeout=20) for _ in range(2)] == [("a", 1), ("b", 1)]
    clock.advance(1.9)
    with pytest.raises(queues.Empty):
        received.get(timeout=0.05)
    clock.advance(0.2)
    assert received.get(timeout=20) == ("a", 2)


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize("end", ["consumer", "session", "connection"])
def test_close_releases_messages_held_for_redelivery_delay(end: str) -> None:
    with ScriptedBackend() as backend, connect(backend.url) as other, connect(backend.url) as connection:
        backend.deliver("Q", ["a", "b"])
        session = connection.create_session(CLIENT, redelivery_delay=3600.0)
        consumer = session.create_consumer("Q")
        assert [message and message.text for message in (consumer.receive(10), consumer.receive(10))] == ["a", "b"]
        session.recover()
        assert len(backend.unsettled("Q")) == 2
        {"consumer": consumer, "session": session, "connection": connection}[end].close()
        again = other.create_session().create_consumer("Q")
        assert [(message.text, message.delivery_count) for message in (again.receive(10), again.receive(10)) if message] == [
            ("a", 2),
            ("b", 2),
        ]
        assert backend.violations == []
        assert backend.stale_settlements == 0


@pytest.mark.rule("TR-67")
def test_connection_loss_cancels_redelivery_delay(clock: ManualClock) -> None:
    """The broker requeues the messages, and the client does not settle them again when the delay ends."""
    with ScriptedBackend() as backend:
        urls = parse_failover_urls(f"failover:({backend.url})?initial_reconnect_delay=0", clock=clock)
        with connect_to(urls, start=True, request_timeout=10.0, options=ConnectionOptions()) as connection:
            backend.deliver("Q", "a")
            session = connection.create_session(CLIENT, redelivery_delay=60.0)
            consumer = session.create_consumer("Q")
            assert consumer.receive(10) is not None
            session.recover()
            backend.lose_link()
            again = consumer.receive(20)
            assert again is not None
            assert (again.text, again.delivery_count) == ("a", 2)
            clock.advance(61.0)
            wait_until(lambda: not session._core.resources.held_back)
            again.acknowledge()
        assert backend.waiting("Q") == []
        assert backend.stale_settlements == 0


@pytest.mark.rule("RA-15")
def test_redelivery_delay_is_capped_at_half_the_broker_hold_limit(clock: ManualClock) -> None:
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, hold_limit=10.0)) as backend:
        endpoint = replace(parse_url(backend.url), clock=clock)
        with connect_to(endpoint, start=True, request_timeout=10.0, options=ConnectionOptions()) as connection:
            backend.deliver("Q", "a")
            session = connection.create_session(CLIENT, redelivery_delay=60.0)
            consumer = session.create_consumer("Q")
            assert consumer.receive(10) is not None
            session.recover()
            clock.advance(5.1)
            assert consumer.receive(10) is not None


@pytest.mark.rule("IF-14")
def test_transacted_redelivery_delay_requires_broker_support(url: str, connection: Connection) -> None:
    """The broker performs the rollback. If it redelivers at once, the client cannot delay the messages."""
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    if connection.capabilities.delayed_release:
        session.redelivery_delay = 2.0
        connection.create_session(AcknowledgeMode.TRANSACTED, redelivery_delay=2.0)
        return
    with pytest.raises(UnsupportedFeatureError, match="redelivery_delay=2"):
        session.redelivery_delay = 2.0
    with pytest.raises(UnsupportedFeatureError, match="redelivery_delay=2"):
        connection.create_session(AcknowledgeMode.TRANSACTED, redelivery_delay=2.0)
    assert session.redelivery_delay == 0.0
    session.redelivery_delay = 0.0
