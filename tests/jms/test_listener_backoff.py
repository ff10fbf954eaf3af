"""Redelivery backoff after a listener raises, and how the failures are logged (IF-12, IF-14, IF-16, TR-67)."""

from __future__ import annotations

import logging
import queue as queues
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, Message
from jmsclient.events import Event, subscribe
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions, ConsumerOptions
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.registry import parse_failover_urls, parse_url

Put = Callable[..., list[str]]


class FailingListener:
    """A listener that records its calls. While `broken` is true, it raises for messages that begin with `!`."""

    def __init__(self) -> None:
        self.broken = True
        self.failed: queues.Queue[Event] = queues.Queue()
        """The `listener_failed` events. Each is emitted after the redelivery of the message has been scheduled."""
        self._calls: queues.Queue[tuple[str, int]] = queues.Queue()

    def __call__(self, message: Message) -> None:
        text = message.text or ""
        self._calls.put((text, message.delivery_count))
        if self.broken and text.startswith("!"):
            raise ValueError(f"cannot do {text}")

    def on_event(self, event: Event) -> None:
        if event.name == "listener_failed":
            self.failed.put(event)

    def next(self) -> tuple[str, int]:
        """Return the text and delivery count of the next call. If that call raised, wait until its redelivery is scheduled."""
        text, count = self._calls.get(timeout=30)
        if self.broken and text.startswith("!"):
            self.failed.get(timeout=30)
        return text, count

    def next_calls(self, number: int) -> list[tuple[str, int]]:
        return [self.next() for _ in range(number)]

    @property
    def is_idle(self) -> bool:
        """Whether the listener receives no call within a short wait."""
        time.sleep(0.02)
        return self._calls.empty()


@pytest.fixture
def listener() -> Iterator[FailingListener]:
    listener = FailingListener()
    unsubscribe = subscribe(listener.on_event)
    yield listener
    unsubscribe()


@pytest.fixture
def scripted(clock: ManualClock) -> Iterator[Callable[..., tuple[ScriptedBackend, Connection]]]:
    """Return a factory for a scripted backend without delayed redelivery, and a connection to it that uses the manual clock."""
    with ExitStack() as stack:

        def create(**capabilities: Any) -> tuple[ScriptedBackend, Connection]:
            backend = stack.enter_context(ScriptedBackend(replace(DEFAULT_CAPABILITIES, **capabilities)))
            endpoint = replace(parse_url(backend.url), clock=clock)
            return backend, stack.enter_context(connect_to(endpoint, start=True, request_timeout=10.0, options=ConnectionOptions()))

        yield create


def create_unlimited_queue(connection: Connection, **settings: Any) -> None:
    """Create the queue without a redelivery limit."""
    if connection.capabilities.administration:
        connection.administration.create_queue("Q", redelivery_limit=-1, **settings)


BACKOFF_DELAYS = (0.0, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10.0, 10.0)
"""The backoff delay in seconds after each consecutive failure."""


@pytest.mark.rule("IF-12")
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK, AcknowledgeMode.CLIENT])
@pytest.mark.slow_except(1)
def test_redelivery_delay_doubles_from_second_failure(
    clocked_connection: Connection, clock: ManualClock, put: Put, listener: FailingListener, mode: AcknowledgeMode
) -> None:
    create_unlimited_queue(clocked_connection)
    put("!")
    clocked_connection.create_session(mode).create_consumer("Q", listener=listener)
    for count, wait in enumerate(BACKOFF_DELAYS, 1):
        assert listener.next() == ("!", count)
        if wait:
            clock.advance(wait - 0.01)
            assert listener.is_idle
            clock.advance(0.02)
    assert listener.next() == ("!", len(BACKOFF_DELAYS) + 1)


@pytest.mark.rule("IF-12")
@pytest.mark.parametrize("counts", ["derived", "none"])
def test_client_counts_failures_if_broker_does_not(
    clock: ManualClock, listener: FailingListener, scripted: Callable[..., tuple[ScriptedBackend, Connection]], counts: str
) -> None:
    backend, connection = scripted(delivery_count=counts)
    backend.deliver("Q", "!", delivery_count=-1)
    connection.create_session().create_consumer("Q", listener=listener)
    for wait in BACKOFF_DELAYS[:6]:
        assert listener.next()[0] == "!"
        if wait:
            clock.advance(wait - 0.01)
            assert listener.is_idle
            clock.advance(0.02)
    assert listener.next()[0] == "!"


@pytest.mark.rule("IF-16")
@pytest.mark.parametrize("prefetch", [0, 1])
def test_backoff_blocks_later_messages_with_prefetch_one(
    clocked_connection: Connection, clock: ManualClock, put: Put, listener: FailingListener, prefetch: int
) -> None:
    """Queue order is preserved, even after the first failure."""
    create_unlimited_queue(clocked_connection)
    put("!a", "b", "!c", "d")
    clocked_connection.create_session().create_consumer("Q", prefetch=prefetch, listener=listener)
    assert listener.next_calls(2) == [("!a", 1), ("!a", 2)]
    assert listener.is_idle
    clock.advance(0.11)
    assert listener.next() == ("!a", 3)
    listener.broken = False
    clock.advance(0.21)
    assert listener.next_calls(4) == [("!a", 4), ("b", 1), ("!c", 1), ("d", 1)]


@pytest.mark.rule("TR-67")
def test_backoff_does_not_block_other_messages_with_larger_prefetch(
    clocked_connection: Connection, put: Put, listener: FailingListener
) -> None:
    create_unlimited_queue(clocked_connection)
    put("!a", "b", "c")
    clocked_connection.create_session().create_consumer("Q", listener=listener)
    assert sorted(listener.next_calls(4)) == [("!a", 1), ("!a", 2), ("b", 1), ("c", 1)]
    put("d")
    assert listener.next() == ("d", 1)


@pytest.mark.rule("TR-67")
def test_messages_waiting_for_redelivery_fill_at_most_half_of_the_prefetch_window(
    clock: ManualClock, listener: FailingListener, scripted: Callable[..., tuple[ScriptedBackend, Connection]]
) -> None:
    """When half the window is in backoff, the listener is not called until a held message is released."""
    backend, connection = scripted()
    backend.deliver("Q", [f"!{number}" for number in range(30)], delivery_count=7)
    session = connection.create_session()
    session.create_consumer("Q", prefetch=10, listener=listener)
    assert [count for _, count in listener.next_calls(5)] == [7] * 5
    assert listener.is_idle
    assert len(session._core.resources.held_back) == 5
    clock.advance(3.21)
    assert len(listener.next_calls(5)) == 5
    assert listener.is_idle
    assert backend.violations == []


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize("prefetch", [1, 100])
@pytest.mark.parametrize("target", ["consumer", "session"])
def test_close_releases_message_held_for_backoff(
    listener: FailingListener, scripted: Callable[..., tuple[ScriptedBackend, Connection]], prefetch: int, target: str
) -> None:
    backend, connection = scripted()
    backend.deliver("Q", "!", delivery_count=9)
    session = connection.create_session()
    consumer = session.create_consumer("Q", prefetch=prefetch, listener=listener)
    assert listener.next() == ("!", 9)
    {"consumer": consumer.close, "session": session.close}[target]()
    redelivered = connection.create_session().create_consumer("Q").receive(20)
    assert redelivered is not None
    assert redelivered.delivery_count == 10
    assert backend.stale_settlements == 0


@pytest.mark.rule("RA-21")
@pytest.mark.parametrize("prefetch", [1, 100])
def test_backoff_survives_connection_stop_and_start(
    clocked_connection: Connection, clock: ManualClock, put: Put, listener: FailingListener, prefetch: int
) -> None:
    create_unlimited_queue(clocked_connection)
    put("!a", "b")
    clocked_connection.create_session().create_consumer("Q", prefetch=prefetch, listener=listener)
    if prefetch == 1:
        assert listener.next_calls(2) == [("!a", 1), ("!a", 2)]
    else:
        assert sorted(listener.next_calls(3)) == [("!a", 1), ("!a", 2), ("b", 1)]
    clocked_connection.stop()
    clocked_connection.start()
    assert listener.is_idle
    clocked_connection.stop()
    clock.advance(0.11)
    assert listener.is_idle
    listener.broken = False
    clocked_connection.start()
    assert listener.next() == ("!a", 3)


@pytest.mark.rule("TR-67")
def test_delivery_resumes_after_connection_loss_during_backoff(clock: ManualClock, listener: FailingListener) -> None:
    """A consumer with a prefetch of 1 requests no messages during the backoff, so it must renew its demand afterwards."""
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, count_after_loss="unspecified")) as backend:
        places = parse_failover_urls(f"failover:({backend.url})?initial_reconnect_delay=0", clock=clock)
        with connect_to(places, start=True, request_timeout=10.0, options=ConnectionOptions()) as connection:
            backend.deliver("Q", ["!a", "b"], delivery_count=5)
            connection.create_session().create_consumer("Q", prefetch=1, listener=listener)
            assert listener.next() == ("!a", 5)
            backend.lose_link()
            listener.broken = False
            assert listener.is_idle
            clock.advance(0.81)
            assert listener.next_calls(2) == [("!a", 6), ("b", 5)]
        assert backend.stale_settlements == 0
        assert backend.violations == []


@pytest.mark.rule("RA-18")
def test_close_delivers_taken_message_while_kept_message_is_in_backoff(
    listener: FailingListener, scripted: Callable[..., tuple[ScriptedBackend, Connection]]
) -> None:
    """With DELIVER_ALL, the message in backoff is released and does not block the taken message."""
    backend, connection = scripted()
    consumer = connection.create_session().create_consumer(
        "queue:///Q?readAheadAllowed=YES", options=ConsumerOptions(read_ahead_messages=2)
    )
    backend.deliver("Q", "!kept", delivery_count=5)
    backend.deliver("Q", "taken", persistent=False)
    consumer.listener = listener
    assert listener.next() == ("!kept", 5)
    assert listener.is_idle
    consumer.close()
    assert listener.next() == ("taken", 1)
    assert [content.body() for content in backend.waiting("Q")] == ["!kept"]


@pytest.mark.rule("IF-34")
def test_backoff_blocks_only_its_own_unit_of_order(
    clocked_connection: Connection, clock: ManualClock, listener: FailingListener
) -> None:
    if not clocked_connection.capabilities.administration:
        return  # only the embedded broker has units of order
    create_unlimited_queue(clocked_connection, unit_of_order="unit")
    producer = clocked_connection.create_session().create_producer("Q")
    for text, unit in (("!a", "one"), ("b", "one"), ("c", "two")):
        producer.send(text, properties={"unit": unit})
    clocked_connection.create_session().create_consumer("Q", listener=listener)
    assert sorted(listener.next_calls(3)) == [("!a", 1), ("!a", 2), ("c", 1)]
    assert listener.is_idle
    listener.broken = False
    clock.advance(0.11)
    assert listener.next_calls(2) == [("!a", 3), ("b", 1)]


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize(("queue_delay", "waits"), [(0.0, (0.0, 0.1)), (5.0, (5.0, 5.0))])
def test_destination_redelivery_delay_applies_if_longer_than_backoff(
    clocked_connection: Connection,
    clock: ManualClock,
    put: Put,
    listener: FailingListener,
    queue_delay: float,
    waits: tuple[float, float],
) -> None:
    if not clocked_connection.capabilities.administration:
        return
    create_unlimited_queue(clocked_connection, redelivery_delay=queue_delay)
    put("!")
    clocked_connection.create_session().create_consumer("Q", listener=listener)
    for wait in waits:
        listener.next()
        if wait:
            clock.advance(wait - 0.01)
            assert listener.is_idle
            clock.advance(0.02)
    assert listener.next() == ("!", 3)


# -- logging --


def test_repeated_listener_failure_is_logged_once(
    clocked_connection: Connection, clock: ManualClock, put: Put, listener: FailingListener, caplog: pytest.LogCaptureFixture
) -> None:
    """The first log line has the traceback, and subscribers get an event for every failure.

    After a successful call, the failure of another message is logged again.
    """

    def lines() -> list[tuple[bool, bool]]:
        records = [
            record
            for record in caplog.records
            if getattr(record, "event", "") == "listener_failed" and record.levelno >= logging.INFO
        ]
        return [("!d" in record.getMessage(), "Traceback" in record.exc_text) for record in records]

    create_unlimited_queue(clocked_connection)
    clocked_connection.create_session().create_consumer("Q", listener=listener)
    put("!a", "!b")
    for _ in range(5):
        listener.next_calls(2)
        clock.advance(10.0)
    assert lines() == [(False, True)]
    put("c")
    while listener.next()[0] != "c":
        clock.advance(10.0)
    put("!d")
    for _ in range(9):
        listener.next()
        clock.advance(10.0)
    assert lines() == [(False, True), (True, False)]
