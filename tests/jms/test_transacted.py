"""TRANSACTED sessions: commit, rollback, redelivery order and closing (IF-9, IF-14, IF-28, RA-3)."""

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
    ConnectionOptions,
    Message,
    MessageConsumer,
    Session,
    connect,
)
from jmsclient.jms.connection import connect_to
from jmsclient.testing import ManualClock
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES, ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.transport.registry import parse_url
from tests.support.jms import receive_message
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]
TRANSACTED = AcknowledgeMode.TRANSACTED


@pytest.fixture
def session(connection: Connection) -> Iterator[Session]:
    with connection.create_session(TRANSACTED) as session:
        yield session


def texts(consumer: MessageConsumer, number: int) -> list[tuple[str | None, int]]:
    return [(message.text, message.delivery_count) for message in (receive_message(consumer) for _ in range(number))]


# -- sends and receives in one transaction --


@pytest.mark.slow_except(1)
def test_sent_messages_become_visible_on_commit(
    session: Session, connection: Connection, remaining_messages: RemainingMessages
) -> None:
    producer = session.create_producer("Q")
    producer.send_many(["a", "b"])
    producer.close()  # the sent messages stay in the transaction
    assert remaining_messages() == []
    session.commit()
    assert remaining_messages() == [("a", 1), ("b", 1)]


def test_rollback_discards_sent_messages(session: Session, remaining_messages: RemainingMessages) -> None:
    session.create_producer("Q").send("a")
    session.rollback()
    session.commit()
    assert remaining_messages() == []


def test_commit_consumes_received_but_not_prefetched_messages(
    session: Session, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b", "c")
    consumer = session.create_consumer("Q")
    assert receive_message(consumer).text == "a"
    session.commit()
    session.close()
    assert remaining_messages() == [("b", 1), ("c", 1)]


def test_iterated_message_joins_transaction_on_delivery(session: Session, put: Put, remaining_messages: RemainingMessages) -> None:
    put("a", "b", "c")
    with session.create_consumer("Q") as consumer:
        for message in consumer:
            if message.text == "b":
                break
        session.rollback()
        assert texts(consumer, 3) == [("a", 2), ("b", 2), ("c", 1)]
        session.commit()
    assert remaining_messages() == []


def test_message_acknowledge_is_ignored(session: Session, put: Put) -> None:
    put("a")
    consumer = session.create_consumer("Q")
    receive_message(consumer).acknowledge()
    session.acknowledge()
    session.rollback()
    assert texts(consumer, 1) == [("a", 2)]


@pytest.mark.slow
@pytest.mark.rule("RA-3")
def test_transacted_session_inhibits_read_ahead(session: Session, put: Put, remaining_messages: RemainingMessages) -> None:
    put("a", "b", persistent=False)
    consumer = session.create_consumer("queue:///Q?readAheadAllowed=YES")
    assert consumer.read_ahead.status.name == "INHIBITED"
    assert "transacted" in consumer.read_ahead.explain()
    receive_message(consumer)
    assert consumer.read_ahead.buffered_taken == 0
    session.close()
    assert remaining_messages() == [("a", 2), ("b", 1)]


# -- order ---------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("prefetch", [0, 1, 10, None])
@pytest.mark.slow_except(2)
def test_rollback_redelivers_in_order_with_higher_counts(
    session: Session, put: Put, remaining_messages: RemainingMessages, prefetch: int | None
) -> None:
    """Rolled-back messages come before prefetched messages, whose delivery counts do not change (IF-28)."""
    put(*map(str, range(1, 13)))
    consumer = session.create_consumer("Q", prefetch=prefetch)
    assert texts(consumer, 4) == [(str(number), 1) for number in range(1, 5)]
    session.commit()
    texts(consumer, 3)
    session.rollback()
    assert texts(consumer, 8) == [(str(number), 2 if number < 8 else 1) for number in range(5, 13)]
    session.commit()
    session.close()
    assert remaining_messages() == []


def test_rollback_covers_every_consumer_of_the_session(session: Session, put: Put) -> None:
    put("a1", "a2", queue="Q1")
    put("b1", "b2", queue="Q2")
    c1, c2 = session.create_consumer("Q1"), session.create_consumer("Q2")
    receive_message(c1), receive_message(c2), receive_message(c1)
    session.rollback()
    assert (texts(c1, 2), texts(c2, 2)) == ([("a1", 2), ("a2", 2)], [("b1", 2), ("b2", 1)])


def test_quiesced_consumer_fetches_nothing_after_a_rollback(session: Session, put: Put) -> None:
    put("a", "b")
    consumer = session.create_consumer("Q")
    receive_message(consumer)
    consumer.quiesce()
    session.rollback()
    assert consumer.receive(0.05) is None


# -- closing consumers and sessions --


@pytest.mark.rule("IF-9")
@pytest.mark.parametrize("end", ["commit", "rollback"])
@pytest.mark.slow_except(1)
def test_closed_consumers_messages_stay_in_the_transaction(
    session: Session, put: Put, remaining_messages: RemainingMessages, end: str
) -> None:
    put("a", "b")
    consumer = session.create_consumer("Q")
    receive_message(consumer)
    consumer.close()
    assert len(session._core.resources.lingering) == 1
    getattr(session, end)()
    assert session._core.resources.lingering == ()
    assert remaining_messages() == ([("b", 1)] if end == "commit" else [("a", 2), ("b", 1)])


@pytest.mark.rule("IF-9")
def test_closed_consumer_without_uncommitted_messages_is_freed_immediately(
    session: Session, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b", "c")
    first = session.create_consumer("Q")
    receive_message(first)
    session.commit()
    first.close()  # its received message is committed
    session.create_consumer("Q").close()  # this consumer received nothing
    assert session._core.resources.lingering == ()
    second = session.create_consumer("Q")
    receive_message(second)
    session.rollback()
    second.close()
    assert session._core.resources.lingering == ()
    assert remaining_messages() == [("b", 2), ("c", 1)]


@pytest.mark.parametrize("target", ["session", "connection"])
def test_closing_session_or_connection_rolls_back_transaction(session: Session, connection: Connection, target: str) -> None:
    with connect(url_of(connection)) as other:
        other.create_session().create_producer("Q").send_many(["a", "b"])
        session.create_producer("Q").send("c")
        receive_message(session.create_consumer("Q"))
        (session if target == "session" else connection).close()
        consumer = other.create_session().create_consumer("Q")
        assert texts(consumer, 2) == [("a", 2), ("b", 1)]
        assert consumer.receive(0) is None


def test_exception_leaving_the_session_rolls_back(connection: Connection, put: Put, remaining_messages: RemainingMessages) -> None:
    put("a")

    def fail(session: Session) -> None:
        with session:
            session.create_producer("Q").send("b")
            for _ in session.create_consumer("Q"):
                raise LookupError

    with pytest.raises(LookupError):
        fail(connection.create_session(TRANSACTED))
    assert remaining_messages() == [("a", 2)]


# -- the redelivery delay ------------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-14")
def test_rollback_applies_the_sessions_redelivery_delay_but_close_does_not(clock: ManualClock) -> None:
    """The session reads `redelivery_delay` at the time of the rollback."""
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, delayed_release=True)) as backend:
        endpoint = replace(parse_url(backend.url), clock=clock)
        with connect_to(endpoint, start=True, request_timeout=10.0, options=ConnectionOptions()) as connection:
            backend.deliver("Q", ["a", "b"])
            session = connection.create_session(TRANSACTED, redelivery_delay=60.0)
            consumer = session.create_consumer("Q")
            session.redelivery_delay = 2.0
            receive_message(consumer)
            session.rollback()
            session.redelivery_delay = 60.0  # for later rollbacks only
            assert texts(consumer, 1) == [("b", 1)]
            session.commit()
            clock.advance(1.9)
            assert consumer.receive(0) is None
            clock.advance(0.2)
            assert texts(consumer, 1) == [("a", 2)]
            session.close()
            assert [content.body() for content in backend.waiting("Q")] == ["a"]
            assert connection.create_session().create_consumer("Q").receive(0) is not None
        assert backend.violations == []


@pytest.mark.rule("IF-14")
def test_closing_client_acknowledge_session_requeues_without_redelivery_delay() -> None:
    """No redelivery delay applies. The broker requeues the delivered messages itself and raises their delivery counts."""
    with ScriptedBackend() as backend, connect(backend.url) as connection:
        backend.deliver("Q", ["a", "b"])
        session = connection.create_session(AcknowledgeMode.CLIENT, redelivery_delay=60.0)
        receive_message(session.create_consumer("Q"))
        session.close()
        assert {settlement.verb for settlement in backend.settlements} == {Verb.RELEASE}
        consumer = connection.create_session().create_consumer("Q")
        assert texts(consumer, 2) == [("a", 2), ("b", 1)]


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize("delay", [-1, float("nan"), "1", True, None])
def test_invalid_redelivery_delay_is_refused(session: Session, connection: Connection, delay: Any) -> None:
    with pytest.raises(ConfigurationError, match="redelivery_delay"):
        session.redelivery_delay = delay
    with pytest.raises(ConfigurationError, match="redelivery_delay"):
        connection.create_session(redelivery_delay=delay)
    assert session.redelivery_delay == 0.0


def test_redelivery_delay_does_not_block_other_messages(clock: ManualClock) -> None:
    """Every consumer receives later messages while the first is delayed. Closing a session never delays a message."""
    endpoint = replace(parse_url(f"embedded:test-{secrets.token_hex(8)}"), clock=clock)
    with connect_to(endpoint, start=True, request_timeout=10.0, options=ConnectionOptions()) as connection:
        connection.create_session().create_producer("Q").send_many(["m1", "m2", "m3"])
        session = connection.create_session(TRANSACTED, redelivery_delay=2.0)
        consumer, other = session.create_consumer("Q", prefetch=1), connection.create_session().create_consumer("Q", prefetch=1)
        assert texts(consumer, 1) == [("m1", 1)]
        session.rollback()
        messages = texts(other, 1) + texts(consumer, 1)  # `consumer` has already prefetched one message
        session.commit()
        assert sorted(messages) == [("m2", 1), ("m3", 1)]
        session.redelivery_delay = 0.0  # does not affect m1, which is already delayed
        statistics = connection.administration.statistics("Q")
        assert (statistics.messages_current, statistics.messages_pending) == (0, 1)
        clock.advance(1.9)
        assert (consumer.receive(0), other.receive(0)) == (None, None)
        clock.advance(0.2)
        assert texts(consumer, 1) == [("m1", 2)]
        session.commit()
        connection.create_session().create_producer("Q").send("m4")
        client = connection.create_session(AcknowledgeMode.CLIENT, redelivery_delay=60.0)
        other.close()
        consumer.close()
        receive_message(client.create_consumer("Q"))
        client.close()
        again = connection.create_session().create_consumer("Q").receive(0)
        assert again is not None
        assert (again.text, again.delivery_count) == ("m4", 2)


# -- listeners -----------------------------------------------------------------------------------------------------------


def test_listener_commits_and_rolls_back_its_own_message(session: Session, put: Put) -> None:
    put("a", "b", "c")
    received: list[tuple[str | None, int]] = []

    def listen(message: Message) -> None:
        received.append((message.text, message.delivery_count))
        if message.text == "b" and message.delivery_count == 1:
            session.rollback()
        else:
            session.commit()

    session.create_consumer("Q", listener=listen)
    wait_until(lambda: len(received) == 4)
    assert received == [("a", 1), ("b", 1), ("b", 2), ("c", 1)]


def url_of(connection: Connection) -> str:
    return str(connection._core.urls)
