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


class Calls:
    """A listener that records its calls. While `broken` is true, it raises for messages that begin with `!`."""

    def __init__(self) -> None:
        self.broken = True
        self.failed: queues.Queue[Event] = queues.Queue()
        """The `listener_failed` events. Each is emitted after the redelivery of the message has been scheduled."""
        self._heard: queues.Queue[tuple[str, int]] = queues.Queue()

    def __call__(self, message: Message) -> None:
        text = message.text or ""
        self._heard.put((text, message.delivery_count))
        if self.broken and text.startswith("!"):
            raise ValueError(f"cannot do {text}")

    def told(self, event: Event) -> None:
        if event.name == "listener_failed":
            self.failed.put(event)

    def next(self) -> tuple[str, int]:
        """Return the text and delivery count of the next call. If that call raised, wait until its redelivery is scheduled."""
        text, count = self._heard.get(timeout=30)
        if self.broken and text.startswith("!"):
            self.failed.get(timeout=30)
        return text, count

    def several(self, number: int) -> list[tuple[str, int]]:
        return [self.next() for _ in range(number)]

    @property
    def silent(self) -> bool:
        """Whether the listener receives no call within a short wait."""
        time.sleep(0.02)
        return self._heard.empty()


@pytest.fixture
def calls() -> Iterator[Calls]:
    calls = Calls()
    unsubscribe = subscribe(calls.told)
    yield calls
    unsubscribe()


@pytest.fixture
def scripted(clock: ManualClock) -> Iterator[Callable[..., tuple[ScriptedBackend, Connection]]]:
    """Return a factory for a scripted backend without delayed redelivery, and a connection to it that uses the manual clock."""
    with ExitStack() as stack:

        def make(**capabilities: Any) -> tuple[ScriptedBackend, Connection]:
            backend = stack.enter_context(ScriptedBackend(replace(DEFAULT_CAPABILITIES, **capabilities)))
            endpoint = replace(parse_url(backend.url), clock=clock)
            return backend, stack.enter_context(connect_to(endpoint, start=True, request_timeout=10.0, options=ConnectionOptions()))

        yield make


def unlimited(connection: Connection, **settings: Any) -> None:
    """Create the queue without a redelivery limit."""
    if connection.capabilities.administration:
        connection.administration.create_queue("Q", redelivery_limit=-1, **settings)


WAITS = (0.0, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10.0, 10.0)
"""The backoff delay in seconds after each consecutive failure."""


@pytest.mark.rule("IF-12")
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK, AcknowledgeMode.CLIENT])
def test_redelivery_delay_doubles_from_second_failure(
    timed: Connection, clock: ManualClock, put: Put, calls: Calls, mode: AcknowledgeMode
) -> None:
    unlimited(timed)
    put("!")
    timed.create_session(mode).create_consumer("Q", listener=calls)
    for count, wait in enumerate(WAITS, 1):
        assert calls.next() == ("!", count)
        if wait:
            clock.advance(wait - 0.01)
            assert calls.silent
            clock.advance(0.02)
    assert calls.next() == ("!", len(WAITS) + 1)


@pytest.mark.rule("IF-12")
@pytest.mark.parametrize("counts", ["derived", "none"])
def test_client_counts_failures_if_broker_does_not(
    clock: ManualClock, calls: Calls, scripted: Callable[..., tuple[ScriptedBackend, Connection]], counts: str
) -> None:
    backend, connection = scripted(delivery_count=counts)
    backend.deliver("Q", "!", delivery_count=-1)
    connection.create_session().create_consumer("Q", listener=calls)
    for wait in WAITS[:6]:
        assert calls.next()[0] == "!"
        if wait:
            clock.advance(wait - 0.01)
            assert calls.silent
            clock.advance(0.02)
    assert calls.next()[0] == "!"


@pytest.mark.rule("IF-16")
@pytest.mark.parametrize("prefetch", [0, 1])
def test_backoff_blocks_later_messages_with_prefetch_one(
    timed: Connection, clock: ManualClock, put: Put, calls: Calls, prefetch: int
) -> None:
    """Queue order is preserved, even after the first failure."""
    unlimited(timed)
    put("!a", "b", "!c", "d")
    timed.create_session().create_consumer("Q", prefetch=prefetch, listener=calls)
    assert calls.several(2) == [("!a", 1), ("!a", 2)]
    assert calls.silent
    clock.advance(0.11)
    assert calls.next() == ("!a", 3)
    calls.broken = False
    clock.advance(0.21)
    assert calls.several(4) == [("!a", 4), ("b", 1), ("!c", 1), ("d", 1)]


@pytest.mark.rule("TR-67")
def test_backoff_does_not_block_other_messages_with_larger_prefetch(timed: Connection, put: Put, calls: Calls) -> None:
    unlimited(timed)
    put("!a", "b", "c")
    timed.create_session().create_consumer("Q", listener=calls)
    assert sorted(calls.several(4)) == [("!a", 1), ("!a", 2), ("b", 1), ("c", 1)]
    put("d")
    assert calls.next() == ("d", 1)


@pytest.mark.rule("TR-67")
def test_backoff_holds_at_most_half_the_prefetch_window(
    clock: ManualClock, calls: Calls, scripted: Callable[..., tuple[ScriptedBackend, Connection]]
) -> None:
    """When half the window is in backoff, the listener is not called until a held message is released."""
    backend, connection = scripted()
    backend.deliver("Q", [f"!{number}" for number in range(30)], delivery_count=7)
    session = connection.create_session()
    session.create_consumer("Q", prefetch=10, listener=calls)
    assert [count for _, count in calls.several(5)] == [7] * 5
    assert calls.silent
    assert len(session._core.resources.held_back) == 5
    clock.advance(3.21)
    assert len(calls.several(5)) == 5
    assert calls.silent
    assert backend.violations == []


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize("prefetch", [1, 100])
@pytest.mark.parametrize("what", ["consumer", "session"])
def test_close_releases_message_held_for_backoff(
    calls: Calls, scripted: Callable[..., tuple[ScriptedBackend, Connection]], prefetch: int, what: str
) -> None:
    backend, connection = scripted()
    backend.deliver("Q", "!", delivery_count=9)
    session = connection.create_session()
    consumer = session.create_consumer("Q", prefetch=prefetch, listener=calls)
    assert calls.next() == ("!", 9)
    {"consumer": consumer.close, "session": session.close}[what]()
    found = connection.create_session().create_consumer("Q").receive(20)
    assert found is not None
    assert found.delivery_count == 10
    assert backend.stale_settlements == 0


@pytest.mark.rule("RA-21")
@pytest.mark.parametrize("prefetch", [1, 100])
def test_backoff_survives_connection_stop_and_start(
    timed: Connection, clock: ManualClock, put: Put, calls: Calls, prefetch: int
) -> None:
    unlimited(timed)
    put("!a", "b")
    timed.create_session().create_consumer("Q", prefetch=prefetch, listener=calls)
    if prefetch == 1:
        assert calls.several(2) == [("!a", 1), ("!a", 2)]
    else:
        assert sorted(calls.several(3)) == [("!a", 1), ("!a", 2), ("b", 1)]
    timed.stop()
    timed.start()
    assert calls.silent
    timed.stop()
    clock.advance(0.11)
    assert calls.silent
    calls.broken = False
    timed.start()
    assert calls.next() == ("!a", 3)


@pytest.mark.rule("TR-67")
def test_delivery_resumes_after_connection_loss_during_backoff(clock: ManualClock, calls: Calls) -> None:
    """A consumer with a prefetch of 1 requests no messages during the backoff, so it must renew its demand afterwards."""
    with ScriptedBackend() as backend:
        places = parse_failover_urls(f"failover:({backend.url})?initial_reconnect_delay=0", clock=clock)
        with connect_to(places, start=True, request_timeout=10.0, options=ConnectionOptions()) as own:
            backend.deliver("Q", ["!a", "b"], delivery_count=5)
            own.create_session().create_consumer("Q", prefetch=1, listener=calls)
            assert calls.next() == ("!a", 5)
            backend.lose_link()
            calls.broken = False
            assert calls.silent
            clock.advance(0.81)
            assert calls.several(2) == [("!a", 6), ("b", 5)]
        assert backend.stale_settlements == 0
        assert backend.violations == []


@pytest.mark.rule("RA-18")
def test_close_delivers_taken_message_while_kept_message_is_in_backoff(
    calls: Calls, scripted: Callable[..., tuple[ScriptedBackend, Connection]]
) -> None:
    """With DELIVER_ALL, the message in backoff is released and does not block the taken message."""
    backend, connection = scripted()
    consumer = connection.create_session().create_consumer(
        "queue:///Q?readAheadAllowed=YES", options=ConsumerOptions(read_ahead_messages=2)
    )
    backend.deliver("Q", "!kept", delivery_count=5)
    backend.deliver("Q", "taken", persistent=False)
    consumer.listener = calls
    assert calls.next() == ("!kept", 5)
    assert calls.silent
    consumer.close()
    assert calls.next() == ("taken", 1)
    assert [content.body() for content in backend.waiting("Q")] == ["!kept"]


@pytest.mark.rule("IF-34")
def test_backoff_blocks_only_its_own_unit_of_order(timed: Connection, clock: ManualClock, calls: Calls) -> None:
    if not timed.capabilities.administration:
        return  # only the embedded broker has units of order
    unlimited(timed, unit_of_order="unit")
    producer = timed.create_session().create_producer("Q")
    for text, unit in (("!a", "one"), ("b", "one"), ("c", "two")):
        producer.send(text, properties={"unit": unit})
    timed.create_session().create_consumer("Q", listener=calls)
    assert sorted(calls.several(3)) == [("!a", 1), ("!a", 2), ("c", 1)]
    assert calls.silent
    calls.broken = False
    clock.advance(0.11)
    assert calls.several(2) == [("!a", 3), ("b", 1)]


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize(("own", "waits"), [(0.0, (0.0, 0.1)), (5.0, (5.0, 5.0))])
def test_destination_redelivery_delay_applies_if_longer_than_backoff(
    timed: Connection, clock: ManualClock, put: Put, calls: Calls, own: float, waits: tuple[float, float]
) -> None:
    if not timed.capabilities.administration:
        return
    unlimited(timed, redelivery_delay=own)
    put("!")
    timed.create_session().create_consumer("Q", listener=calls)
    for wait in waits:
        calls.next()
        if wait:
            clock.advance(wait - 0.01)
            assert calls.silent
            clock.advance(0.02)
    assert calls.next() == ("!", 3)


# -- logging --


def test_repeated_listener_failure_is_logged_once(
    timed: Connection, clock: ManualClock, put: Put, calls: Calls, caplog: pytest.LogCaptureFixture
) -> None:
    """The first log line has the traceback, and subscribers get an event for every failure.

    After a successful call, the failure of another message is logged again.
    """

    def lines() -> list[tuple[bool, bool]]:
        found = [one for one in caplog.records if getattr(one, "event", "") == "listener_failed" and one.levelno >= logging.INFO]
        return [("!d" in one.getMessage(), "Traceback" in one.exc_text) for one in found]

    unlimited(timed)
    timed.create_session().create_consumer("Q", listener=calls)
    put("!a", "!b")
    for _ in range(5):
        calls.several(2)
        clock.advance(10.0)
    assert lines() == [(False, True)]
    put("c")
    while calls.next()[0] != "c":
        clock.advance(10.0)
    put("!d")
    for _ in range(9):
        calls.next()
        clock.advance(10.0)
    assert lines() == [(False, True), (True, False)]
