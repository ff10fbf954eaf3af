"""Closing waits while the listener makes progress, and logs the ids of discarded messages (RA-16, RA-18, RA-19)."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from jmsclient import CloseTimeout, Connection, ConnectionLostError, Message, MessageConsumer, Session
from jmsclient.events import Event, subscribe
from jmsclient.jms.core import connection_core
from jmsclient.testing import ManualClock
from tests.support.jms import fill, when
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
ALL = "queue:///Q?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_ALL"
TEXTS = ["a", "b", "c", "d", "e"]


@pytest.fixture
def events() -> Iterator[list[Event]]:
    heard: list[Event] = []
    unsubscribe = subscribe(heard.append)
    yield heard
    unsubscribe()


class Slow:
    """A listener that waits for `proceed` and then advances the manual clock by `seconds` for each message."""

    def __init__(self, clock: ManualClock, seconds: float) -> None:
        self.heard: list[str | None] = []
        self.entered, self.go = threading.Event(), threading.Event()
        self.halts_after = 0
        self._clock, self._seconds = clock, seconds

    def __call__(self, message: Message) -> None:
        self.entered.set()
        assert self.go.wait(60)
        self._clock.advance(self._seconds)
        self.heard.append(message.text)
        if len(self.heard) == self.halts_after:
            self.go.clear()


@pytest.fixture
def busy(timed: Connection, clock: ManualClock, put: Put) -> Callable[[float], tuple[Slow, MessageConsumer]]:
    """Return a factory for a listener that is blocked in its first call, and its consumer with four more taken messages."""

    def busy(seconds: float) -> tuple[Slow, MessageConsumer]:
        put(*TEXTS, persistent=False)
        listener = Slow(clock, seconds)
        consumer = timed.create_session().create_consumer(ALL)
        fill(consumer, 5, taken=True)
        consumer.listener = listener
        assert listener.entered.wait(30)
        return listener, consumer

    return busy


def leaving(thing: Any) -> Callable[[], object]:
    """Return a function that closes the resource by leaving its `with` block."""

    def leave() -> None:
        with thing:
            pass

    return leave


WAYS: dict[str, Callable[[Connection, Session, MessageConsumer], Callable[[], object]]] = {
    "consumer": lambda connection, session, consumer: consumer.close,
    "session": lambda connection, session, consumer: session.close,
    "connection": lambda connection, session, consumer: connection.close,
    "with consumer": lambda connection, session, consumer: leaving(consumer),
    "with session": lambda connection, session, consumer: leaving(session),
    "with connection": lambda connection, session, consumer: leaving(connection),
}


@pytest.mark.rule("RA-19")
@pytest.mark.parametrize("way", WAYS)
def test_close_waits_while_listener_makes_progress(
    timed: Connection, clock: ManualClock, busy: Any, way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The default 30 s limit applies to each listener call. A limit on the whole close would lose the remaining taken messages."""
    listener, consumer = busy(20.0)
    looks: list[int] = []  # clock reads by the closing thread after 40 s have passed
    read = clock.monotonic

    def monotonic() -> float:
        if len(listener.heard) == 2 and threading.current_thread() is threading.main_thread():
            looks.append(1)
        return read()

    monkeypatch.setattr(clock, "monotonic", monotonic)
    listener.halts_after = 2
    listener.go.set()
    when(lambda: len(looks) > 3, listener.go.set)
    WAYS[way](timed, Session(consumer._core.owner, timed), consumer)()
    assert listener.heard == TEXTS
    assert consumer.closed


@pytest.mark.rule("RA-19")
@pytest.mark.parametrize("way", WAYS)
def test_close_times_out_on_stuck_listener_without_losing_messages(
    timed: Connection, clock: ManualClock, busy: Any, way: str
) -> None:
    listener, consumer = busy(0.0)
    close = WAYS[way](timed, Session(consumer._core.owner, timed), consumer)
    passing = threading.Event()

    def pass_time() -> None:
        while not passing.wait(0.005):
            clock.advance(5.0)

    thread = threading.Thread(target=pass_time)
    thread.start()
    try:
        with pytest.raises(CloseTimeout) as caught:
            close()
    finally:
        passing.set()
        thread.join()
    assert (caught.value.listener_running, caught.value.left) == (True, 4)
    listener.go.set()
    close()
    assert listener.heard == TEXTS


@pytest.mark.rule("RA-19")
@pytest.mark.parametrize("way", ["consumer", "session", "connection"])
def test_explicit_timeout_limits_the_whole_close(timed: Connection, busy: Any, way: str) -> None:
    """Two listener calls of 20 s each exceed the timeout, although the listener makes progress."""
    listener, consumer = busy(20.0)
    listener.halts_after = 2
    when(lambda: consumer._feed.closing, listener.go.set)  # the calls must not advance the clock before the timeout starts
    with pytest.raises(CloseTimeout):
        WAYS[way](timed, Session(consumer._core.owner, timed), consumer)(timeout=30.0)  # type: ignore[call-arg]
    listener.go.set()
    wait_until(lambda: listener.heard == TEXTS)  # delivery continues after the timeout


@pytest.mark.rule("RA-18")
@pytest.mark.parametrize("way", ["consumer", "session", "connection"])
def test_close_delivers_taken_messages_after_permanent_connection_loss(timed: Connection, busy: Any, way: str) -> None:
    """The broker no longer has taken messages, so the client must deliver them despite the connection loss."""
    listener, consumer = busy(0.0)
    timed._core.lost(ConnectionLostError("gone"))
    wait_until(lambda: consumer._core.intake.ended)
    when(lambda: consumer._feed.closing, listener.go.set)
    WAYS[way](timed, Session(consumer._core.owner, timed), consumer)()
    assert listener.heard == TEXTS


@pytest.mark.rule("IF-1")
@pytest.mark.parametrize("timeout", [-1, float("nan"), "1"])
def test_close_with_invalid_timeout_raises_and_stays_open(connection: Connection, timeout: Any) -> None:
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    for one in (consumer, session, connection):
        with pytest.raises(ValueError, match="timeout="):
            one.close(timeout=timeout)
        assert not one.closed


@pytest.mark.rule("RA-16")
def test_close_logs_ids_of_discarded_messages(connection: Connection, put: Put, events: list[Event]) -> None:
    """Each log line lists up to 50 message ids."""
    ids = put(*map(str, range(120)), persistent=False)
    consumer = connection.create_session().create_consumer(ALL)
    fill(consumer, 120, taken=True)
    assert consumer.close().discarded == 120
    told = [event for event in events if event.name == "discarded"]
    assert [event.fields["count"] for event in told] == [50, 50, 20]
    assert [one for event in told for one in event.fields["message_ids"]] == ids
    assert {event.fields["destination"] for event in told} == {"queue:///Q"}
    assert all(one in event.text for event in told for one in event.fields["message_ids"])


@pytest.mark.rule("IF-39")
def test_taken_messages_lost_to_listener_errors_are_logged_in_batches(
    connection: Connection, put: Put, events: list[Event]
) -> None:
    """The `listener_failed` event has the first id. The other ids follow in `discarded` events, up to 50 each."""

    def fail(message: Message) -> None:
        raise ValueError("no stock")

    ids = put(*map(str, range(120)), persistent=False)
    consumer = connection.create_session().create_consumer(ALL)
    fill(consumer, 120, taken=True)
    consumer.listener = fail
    consumer.close()

    def warnings() -> list[Event]:
        return [event for event in events if event.level >= logging.WARNING]

    # The dispatcher may log the last ids after close returns.
    wait_until(lambda: 1 + sum(event.fields["count"] for event in warnings()[1:]) == len(ids))
    told = warnings()
    assert told[0].name == "listener_failed"
    assert {event.name for event in told[1:]} == {"discarded"}
    assert len(told) < 10  # a pause in delivery can end a batch early
    assert [told[0].fields["message_id"], *[one for event in told[1:] for one in event.fields["message_ids"]]] == ids
    assert "the listener raised" in told[1].text


@pytest.mark.rule("RA-11")
def test_messages_expiring_in_buffer_are_logged_in_one_event(timed: Connection, clock: ManualClock, events: list[Event]) -> None:
    session = timed.create_session()
    producer = session.create_producer("Q", time_to_live=5.0, persistent=False)
    consumer = session.create_consumer(ALL)
    ids = producer.send_many(["a", "b", "c"])
    fill(consumer, 3, taken=True)
    clock.advance(10.0)
    assert consumer.receive(0) is None
    (told,) = [event for event in events if event.name == "expired"]
    assert told.fields["message_ids"] == ids


@pytest.mark.rule("RA-25")
def test_messages_discarded_at_process_exit_are_logged(
    busy: Any, events: list[Event], monkeypatch: pytest.MonkeyPatch, timed: Connection
) -> None:
    listener, _ = busy(0.0)
    monkeypatch.setattr(connection_core, "EXIT_TIMEOUT", 0.0)
    monkeypatch.setattr(connection_core, "_close_at_exit", {timed._core})
    connection_core._close_all()
    (told,) = [event for event in events if event.name == "discarded"]
    assert told.fields["count"] == 4
    listener.go.set()
