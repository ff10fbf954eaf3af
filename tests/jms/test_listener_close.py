"""Closing waits while the listener makes progress, and logs the ids of discarded messages (RA-16, RA-18, RA-19)."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import CloseTimeout, Connection, ConnectionLostError, Message, MessageConsumer, Session
from jmsclient.events import Event
from jmsclient.jms.core import connection_core
from jmsclient.testing import ManualClock
from tests.support.jms import fill, when
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]
DELIVER_ALL_QUEUE = "queue:///Q?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_ALL"
TEXTS = ["a", "b", "c", "d", "e"]


class SlowListener:
    """A listener that waits for `proceed` and then advances the manual clock by `seconds` for each message."""

    def __init__(self, clock: ManualClock, seconds: float) -> None:
        self.received: list[str | None] = []
        self.entered, self.proceed = threading.Event(), threading.Event()
        self.halts_after = 0
        self._clock, self._seconds = clock, seconds

    def __call__(self, message: Message) -> None:
        self.entered.set()
        assert self.proceed.wait(60)
        self._clock.advance(self._seconds)
        self.received.append(message.text)
        if len(self.received) == self.halts_after:
            self.proceed.clear()


@pytest.fixture
def busy_listener(
    clocked_connection: Connection, clock: ManualClock, put: Put
) -> Callable[[float], tuple[SlowListener, MessageConsumer]]:
    """Return a factory for a listener that is blocked in its first call, and its consumer with four more taken messages."""

    def busy_listener(seconds: float) -> tuple[SlowListener, MessageConsumer]:
        put(*TEXTS, persistent=False)
        listener = SlowListener(clock, seconds)
        consumer = clocked_connection.create_session().create_consumer(DELIVER_ALL_QUEUE)
        fill(consumer, 5, taken=True)
        consumer.listener = listener
        assert listener.entered.wait(30)
        return listener, consumer

    return busy_listener


def with_block_closer(resource: Any) -> Callable[[], object]:
    """Return a function that closes the resource by leaving its `with` block."""

    def leave() -> None:
        with resource:
            pass

    return leave


CLOSERS: dict[str, Callable[[Connection, Session, MessageConsumer], Callable[[], object]]] = {
    "consumer": lambda connection, session, consumer: consumer.close,
    "session": lambda connection, session, consumer: session.close,
    "connection": lambda connection, session, consumer: connection.close,
    "with consumer": lambda connection, session, consumer: with_block_closer(consumer),
    "with session": lambda connection, session, consumer: with_block_closer(session),
    "with connection": lambda connection, session, consumer: with_block_closer(connection),
}


@pytest.mark.rule("RA-19")
@pytest.mark.parametrize("closer", CLOSERS)
@pytest.mark.slow_except(3)
def test_close_waits_while_listener_makes_progress(
    clocked_connection: Connection, clock: ManualClock, busy_listener: Any, closer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The default 30 s limit applies to each listener call. A limit on the whole close would lose the remaining taken messages."""
    listener, consumer = busy_listener(20.0)
    clock_reads: list[int] = []  # clock reads by the closing thread after 40 s have passed
    read = clock.monotonic

    def monotonic() -> float:
        if len(listener.received) == 2 and threading.current_thread() is threading.main_thread():
            clock_reads.append(1)
        return read()

    monkeypatch.setattr(clock, "monotonic", monotonic)
    listener.halts_after = 2
    listener.proceed.set()
    when(lambda: len(clock_reads) > 3, listener.proceed.set)
    CLOSERS[closer](clocked_connection, Session(consumer._core.owner), consumer)()
    assert listener.received == TEXTS
    assert consumer.closed


@pytest.mark.rule("RA-19")
@pytest.mark.parametrize("closer", CLOSERS)
@pytest.mark.slow_except(3)
def test_close_times_out_on_stuck_listener_without_losing_messages(
    clocked_connection: Connection, clock: ManualClock, busy_listener: Any, closer: str
) -> None:
    listener, consumer = busy_listener(0.0)
    close = CLOSERS[closer](clocked_connection, Session(consumer._core.owner), consumer)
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
    listener.proceed.set()
    close()
    assert listener.received == TEXTS


@pytest.mark.rule("RA-19")
@pytest.mark.parametrize("closer", ["consumer", "session", "connection"])
def test_explicit_timeout_limits_the_whole_close(clocked_connection: Connection, busy_listener: Any, closer: str) -> None:
    """Two listener calls of 20 s each exceed the timeout, although the listener makes progress."""
    listener, consumer = busy_listener(20.0)
    listener.halts_after = 2
    when(lambda: consumer._feed.closing, listener.proceed.set)  # the calls must not advance the clock before the timeout starts
    with pytest.raises(CloseTimeout):
        CLOSERS[closer](clocked_connection, Session(consumer._core.owner), consumer)(timeout=30.0)  # type: ignore[call-arg]
    listener.proceed.set()
    wait_until(lambda: listener.received == TEXTS)  # delivery continues after the timeout


@pytest.mark.rule("RA-18")
@pytest.mark.parametrize("closer", ["consumer", "session", "connection"])
def test_close_delivers_taken_messages_after_permanent_connection_loss(
    clocked_connection: Connection, busy_listener: Any, closer: str
) -> None:
    """The broker no longer has taken messages, so the client must deliver them despite the connection loss."""
    listener, consumer = busy_listener(0.0)
    clocked_connection._core.lost(ConnectionLostError("gone"))
    wait_until(lambda: consumer._core.intake.ended)
    when(lambda: consumer._feed.closing, listener.proceed.set)
    CLOSERS[closer](clocked_connection, Session(consumer._core.owner), consumer)()
    assert listener.received == TEXTS


@pytest.mark.rule("IF-1")
@pytest.mark.parametrize("timeout", [-1, float("nan"), "1"])
def test_close_with_invalid_timeout_raises_and_stays_open(connection: Connection, timeout: Any) -> None:
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    for resource in (consumer, session, connection):
        with pytest.raises(ValueError, match="timeout="):
            resource.close(timeout=timeout)
        assert not resource.closed


@pytest.mark.rule("RA-16")
def test_close_logs_ids_of_discarded_messages(connection: Connection, put: Put, events: list[Event]) -> None:
    """Each log line lists up to 50 message ids."""
    ids = put(*map(str, range(120)), persistent=False)
    consumer = connection.create_session().create_consumer(DELIVER_ALL_QUEUE)
    fill(consumer, 120, taken=True)
    assert consumer.close().discarded == 120
    logged = [event for event in events if event.name == "discarded"]
    assert [event.fields["count"] for event in logged] == [50, 50, 20]
    assert [message_id for event in logged for message_id in event.fields["message_ids"]] == ids
    assert {event.fields["destination"] for event in logged} == {"queue:///Q"}
    assert all(message_id in event.text for event in logged for message_id in event.fields["message_ids"])


@pytest.mark.rule("IF-39")
def test_taken_messages_lost_to_listener_errors_are_logged_in_batches(
    connection: Connection, put: Put, events: list[Event]
) -> None:
    """The `listener_failed` event has the first id. The other ids follow in `discarded` events, up to 50 each."""

    def fail(message: Message) -> None:
        raise ValueError("no stock")

    ids = put(*map(str, range(120)), persistent=False)
    consumer = connection.create_session().create_consumer(DELIVER_ALL_QUEUE)
    fill(consumer, 120, taken=True)
    consumer.listener = fail
    consumer.close()

    def warnings() -> list[Event]:
        return [event for event in events if event.level >= logging.WARNING]

    # The dispatcher may log the last ids after close returns.
    wait_until(lambda: 1 + sum(event.fields["count"] for event in warnings()[1:]) == len(ids))
    logged = warnings()
    assert logged[0].name == "listener_failed"
    assert {event.name for event in logged[1:]} == {"discarded"}
    assert len(logged) < 10  # a pause in delivery can end a batch early
    assert [
        logged[0].fields["message_id"],
        *[message_id for event in logged[1:] for message_id in event.fields["message_ids"]],
    ] == ids
    assert "the listener raised" in logged[1].text


@pytest.mark.rule("RA-11")
def test_messages_expiring_in_buffer_are_logged_in_one_event(
    clocked_connection: Connection, clock: ManualClock, events: list[Event]
) -> None:
    session = clocked_connection.create_session()
    producer = session.create_producer("Q", time_to_live=5.0, persistent=False)
    consumer = session.create_consumer(DELIVER_ALL_QUEUE)
    ids = producer.send_many(["a", "b", "c"])
    fill(consumer, 3, taken=True)
    clock.advance(10.0)
    assert consumer.receive(0) is None
    (logged,) = [event for event in events if event.name == "expired"]
    assert logged.fields["message_ids"] == ids


@pytest.mark.rule("RA-25")
def test_messages_discarded_at_process_exit_are_logged(
    busy_listener: Any, events: list[Event], monkeypatch: pytest.MonkeyPatch, clocked_connection: Connection
) -> None:
    listener, _ = busy_listener(0.0)
    monkeypatch.setattr(connection_core, "EXIT_TIMEOUT", 0.0)
    monkeypatch.setattr(connection_core, "_close_at_exit", {clocked_connection._core})
    connection_core._close_all()
    (logged,) = [event for event in events if event.name == "discarded"]
    assert logged.fields["count"] == 4
    listener.proceed.set()
