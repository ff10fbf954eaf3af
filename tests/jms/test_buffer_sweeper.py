"""Expiry, purge, idle release and the hold limit of buffered messages (RA-11, RA-13, RA-15, IF-21, RA-26)."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace

import pytest

from jmsclient import Connection, MessageConsumer
from jmsclient.events import Event
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions, ConsumerOptions
from jmsclient.testing import ManualClock
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES, ScriptedBackend
from jmsclient.transport.registry import parse_url
from tests.support.jms import fill, receive_message
from tests.support.recorded import named
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]
Balanced = Callable[[MessageConsumer], bool]
READ_AHEAD_QUEUE = "queue:///Q?readAheadAllowed=YES"


def advance_until(clock: ManualClock, condition: Callable[[], object], *, limit: float) -> float:
    """Advance the clock in small steps until the condition is true, and return the elapsed seconds."""
    start = clock.monotonic()
    while not condition():
        assert clock.monotonic() - start <= limit, f"not true within {limit} s"
        clock.advance(0.5)
        time.sleep(0.01)
    return clock.monotonic() - start


@pytest.mark.rule("RA-13", "IF-21")
def test_releasing_the_buffer_of_an_idle_consumer_does_not_increase_delivery_counts(
    clocked_connection: Connection,
    clock: ManualClock,
    put: Put,
    remaining_messages: RemainingMessages,
    balanced: Balanced,
    events: list[Event],
) -> None:
    put("a", "b", "c")
    session = clocked_connection.create_session()
    consumer = session.create_consumer("Q", options=ConsumerOptions(idle_timeout=8))
    fill(consumer, 3)
    assert receive_message(consumer).text == "a"
    assert advance_until(clock, lambda: named(events, "idle"), limit=16) >= 8
    assert (consumer.read_ahead.released, consumer.read_ahead.buffered_messages, consumer._core.intake.counters.granted) == (
        2,
        0,
        0,
    )
    event = named(events, "idle")[0]
    assert (event.fields["released"], "Q" in event.fields["consumer"], "Q" in event.text) == (2, True, True)
    assert balanced(consumer)
    assert remaining_messages() == [("b", 1), ("c", 1)]


@pytest.mark.rule("RA-13")
def test_receive_after_idle_release_fetches_messages_again(
    clocked_connection: Connection, clock: ManualClock, put: Put, balanced: Balanced
) -> None:
    put("a", "b")
    session = clocked_connection.create_session()
    consumer = session.create_consumer("Q", options=ConsumerOptions(idle_timeout=4))
    fill(consumer, 2)
    advance_until(clock, lambda: consumer.read_ahead.released == 2, limit=16)
    assert [(message.text, message.delivery_count) for message in (receive_message(consumer), receive_message(consumer))] == [
        ("a", 1),
        ("b", 1),
    ]
    assert balanced(consumer)


@pytest.mark.rule("RA-13")
def test_consumer_that_keeps_receiving_is_not_idle(
    clocked_connection: Connection, clock: ManualClock, put: Put, balanced: Balanced
) -> None:
    put(*map(str, range(10)))
    session = clocked_connection.create_session()
    consumer = session.create_consumer("Q", options=ConsumerOptions(idle_timeout=4))
    fill(consumer, 10)
    for _ in range(6):
        clock.advance(2)
        time.sleep(0.02)
        receive_message(consumer)
    assert (consumer.read_ahead.released, consumer.read_ahead.buffered_messages) == (0, 4)
    assert balanced(consumer)


@pytest.mark.rule("RA-13")
def test_buffer_of_an_idle_consumer_is_released_while_the_connection_is_stopped(
    clocked_connection: Connection, clock: ManualClock, put: Put, remaining_messages: RemainingMessages, balanced: Balanced
) -> None:
    """A stopped connection keeps its buffer (IF-20), so the idle release must still run (RA-13)."""
    put("a", "b")
    session = clocked_connection.create_session()
    consumer = session.create_consumer("Q", options=ConsumerOptions(idle_timeout=4))
    fill(consumer, 2)
    clocked_connection.stop()
    advance_until(clock, lambda: consumer.read_ahead.released == 2, limit=16)
    clocked_connection.start()
    assert balanced(consumer)
    assert remaining_messages() == [("a", 1), ("b", 1)]


@pytest.mark.rule("RA-13")
def test_idle_consumer_keeps_taken_messages_and_reports_backlog(
    clocked_connection: Connection, clock: ManualClock, put: Put, balanced: Balanced, events: list[Event]
) -> None:
    put("n1", "n2", persistent=False)
    put("p3")
    session = clocked_connection.create_session()
    consumer = session.create_consumer(READ_AHEAD_QUEUE, options=ConsumerOptions(idle_timeout=4))
    fill(consumer, 3)
    assert consumer.read_ahead.status.name == "YES"
    advance_until(clock, lambda: named(events, "idle"), limit=16)
    assert (consumer.read_ahead.status.name, consumer.read_ahead.buffered_taken, consumer.read_ahead.released) == ("BACKLOG", 2, 1)
    assert "BACKLOG" in consumer.read_ahead.explain()
    assert [receive_message(consumer).text for _ in range(3)] == ["n1", "n2", "p3"]
    assert consumer.read_ahead.status.name == "YES"
    assert balanced(consumer)


@pytest.mark.rule("RA-11")
def test_purge_discards_taken_and_releases_kept_messages(
    clocked_connection: Connection,
    clock: ManualClock,
    put: Put,
    remaining_messages: RemainingMessages,
    balanced: Balanced,
    events: list[Event],
) -> None:
    ids = put("n1", persistent=False) + put("p2")
    session = clocked_connection.create_session()
    consumer = session.create_consumer(
        READ_AHEAD_QUEUE, options=ConsumerOptions(purge_after=4, idle_timeout=0, read_ahead_messages=2)
    )
    fill(consumer, 2)
    assert advance_until(clock, lambda: len(named(events, "purged")) == 2, limit=8) >= 4
    purged = named(events, "purged")
    assert [event.fields["message_ids"] for event in purged] == [[message_id] for message_id in ids]
    assert [event.fields["kept"] for event in purged] == [False, True]
    assert all(event.fields["age"] >= 4 for event in purged)
    assert (consumer.read_ahead.purged, consumer.read_ahead.buffered_messages) == (2, 0)
    assert balanced(consumer)
    message = receive_message(consumer)  # the kept message was released, so it is redelivered
    assert (message.text, message.delivery_count) == ("p2", 1)
    assert balanced(consumer)
    session.close()
    assert remaining_messages() == []


@pytest.mark.rule("RA-11")
def test_buffer_is_not_purged_unless_purge_after_is_set(
    clocked_connection: Connection, clock: ManualClock, put: Put, balanced: Balanced
) -> None:
    put("n", persistent=False)
    session = clocked_connection.create_session()
    consumer = session.create_consumer(READ_AHEAD_QUEUE, options=ConsumerOptions(idle_timeout=0))
    fill(consumer, 1)
    clock.advance(3600)
    assert receive_message(consumer).text == "n"
    assert (consumer.read_ahead.purged, balanced(consumer)) == (0, True)


@pytest.mark.rule("RA-11")
@pytest.mark.parametrize("persistent", [True, False])
def test_message_that_expired_in_buffer_is_not_delivered(
    clocked_connection: Connection, clock: ManualClock, balanced: Balanced, persistent: bool
) -> None:
    session = clocked_connection.create_session()
    session.create_producer("Q", persistent=persistent, time_to_live=5).send("old")
    session.create_producer("Q", persistent=persistent).send("new")
    consumer = session.create_consumer(READ_AHEAD_QUEUE)
    fill(consumer, 2)
    clock.advance(6)
    assert receive_message(consumer).text == "new"
    assert (consumer.read_ahead.expired, balanced(consumer)) == (1, True)


@pytest.mark.rule("RA-15")
def test_kept_message_is_released_after_half_of_the_brokers_hold_limit(clock: ManualClock, events: list[Event]) -> None:
    """The release happens before the broker's lock on the message expires. A taken message has no lock and stays in the buffer."""
    capabilities = replace(DEFAULT_CAPABILITIES, hold_limit=20.0)
    with ScriptedBackend(capabilities) as backend:
        endpoint = replace(parse_url(backend.url), clock=clock)
        with connect_to(endpoint, start=True, request_timeout=10.0, options=ConnectionOptions()) as clocked_connection:
            backend.deliver("Q", "n", persistent=False)
            backend.deliver("Q", ["p", "q"])
            consumer = clocked_connection.create_session().create_consumer(
                READ_AHEAD_QUEUE, options=ConsumerOptions(idle_timeout=0)
            )
            fill(consumer, 3)
            passed = advance_until(clock, lambda: consumer.read_ahead.released == 2, limit=15)
            assert 10 <= passed < 15
            wait_until(lambda: named(events, "hold_limit"))
            (event,) = named(events, "hold_limit")
            assert event.fields["released"] == 2
            fill(consumer, 3)  # the consumer still has demand, so the released messages arrive again
            assert consumer.read_ahead.buffered_taken == 1
            messages = [receive_message(consumer) for _ in range(3)]
            assert [(message.text, message.delivery_count) for message in messages] == [("n", 1), ("p", 1), ("q", 1)]


@pytest.mark.rule("RA-15")
def test_nothing_is_released_without_hold_limit_or_idle_timeout(
    clocked_connection: Connection, clock: ManualClock, put: Put
) -> None:
    put("a")
    consumer = clocked_connection.create_session().create_consumer("Q", options=ConsumerOptions(idle_timeout=0))
    fill(consumer, 1)
    clock.advance(100_000)
    assert receive_message(consumer).delivery_count == 1
    assert consumer.read_ahead.released == 0
