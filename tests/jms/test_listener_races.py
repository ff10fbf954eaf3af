"""Repeated races between listeners and stop, start, close and listener changes (RA-16, RA-20, RA-21, RA-22)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from jmsclient import (
    AcknowledgeMode,
    CloseTimeout,
    Connection,
    ConsumerOptions,
    IllegalStateError,
    Message,
    connect,
)
from tests.support.jms import fill
from tests.support.random_cases import tries
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Put = Callable[..., list[str]]
DELIVER_ALL_QUEUE = "queue:///Q?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_ALL"


@pytest.mark.rule("RA-20")
@pytest.mark.parametrize("together", [True, False], ids=["in parallel", "one after the other"])
def test_stop_then_close_does_not_hang(url: str, together: bool) -> None:
    """No message is delivered after the stop, and the counters account for every fetched message."""
    with connect(url) as connection:
        sender = connection.create_session().create_producer("Q", persistent=False)
        for number in range(tries(500)):
            sender.send_many(["x"] * 5)
            connection.start()
            session = connection.create_session()
            listened: list[Message] = []
            consumer = session.create_consumer(
                DELIVER_ALL_QUEUE, listener=listened.append, options=ConsumerOptions(read_ahead_messages=10)
            )
            began = time.monotonic()
            if together:
                stopper = threading.Thread(target=connection.stop)
                stopper.start()
            else:
                connection.stop()
            delivered_at_stop = len(listened)
            consumer.close()
            if together:
                stopper.join(20)
            session.close()
            assert time.monotonic() - began < 10, number
            counters: Any = consumer.read_ahead
            assert counters.fetched == counters.delivered + counters.released + counters.discarded_on_close
            assert counters.delivered == len(listened)
            assert together or len(listened) == delivered_at_stop


@pytest.mark.rule("RA-21")
def test_stop_and_start_under_load_loses_nothing(connection: Connection, put: Put) -> None:
    seen: list[str | None] = []
    session = connection.create_session()
    session.create_consumer("Q", listener=lambda message: seen.append(message.text))
    expected = [str(number) for number in range(3000)]
    sender = threading.Thread(target=lambda: put(*expected))
    sender.start()
    iterations = 0
    while sender.is_alive() or iterations < 500:
        connection.stop()
        connection.start()
        iterations += 1
    sender.join()
    wait_until(lambda: len(seen) == len(expected))
    assert seen == expected


@pytest.mark.rule("RA-21")
def test_concurrent_stop_and_start_leave_consistent_state(connection: Connection, put: Put) -> None:
    """The later of the two calls determines the state of both the demand and the dispatcher."""
    seen: list[str | None] = []
    consumer = connection.create_session().create_consumer("Q", listener=lambda message: seen.append(message.text))
    sent = 0
    for iteration in range(tries(500)):
        both = [threading.Thread(target=call) for call in (connection.stop, connection.start)]
        for thread in both:
            thread.start()
        for thread in both:
            thread.join()
        if not connection.started:
            assert consumer._guard.owner == 0, iteration
            connection.start()
        put(str(sent))
        sent += 1
        wait_until(lambda: len(seen) == sent)  # noqa: B023  # the lambda is called within this iteration
    assert seen == [str(number) for number in range(sent)]


@pytest.mark.rule("RA-22")
def test_setting_listener_during_receive_delivers_message_once(connection: Connection, put: Put) -> None:
    """Either the receive returns the message, or it raises because the dispatcher now owns the session and the listener gets it."""
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    for iteration in range(tries(200)):
        connection.stop()
        put(str(iteration))
        listened: list[Message | None] = []

        def receive(listened: list[Message | None] = listened) -> None:
            with suppress(IllegalStateError):
                listened.append(consumer.receive(10))

        receiving = threading.Thread(target=receive)
        receiving.start()
        wait_until(lambda: session._core.guard.active_thread)
        consumer.listener = listened.append
        connection.start()
        wait_until(lambda listened=listened: listened)  # type: ignore[misc]
        receiving.join(20)
        assert not receiving.is_alive()
        assert [message and message.text for message in listened] == [str(iteration)]
        consumer.listener = None


@pytest.mark.rule("RA-16")
def test_removing_listener_during_close_does_not_hang(connection: Connection, put: Put) -> None:
    """Without a listener, the close discards and counts the remaining messages (RA-16, RA-20)."""
    for _ in range(tries(200)):
        session = connection.create_session()
        put("a", "b", persistent=False)
        consumer = session.create_consumer(DELIVER_ALL_QUEUE, listener=lambda message: None)
        closer = threading.Thread(target=consumer.close)
        closer.start()
        try:
            consumer.listener = None
        except IllegalStateError:  # the close has already started
            pass
        closer.join(20)
        assert not closer.is_alive()
        session.close()


@pytest.mark.rule("RA-19")
@pytest.mark.parametrize("resource", ["consumer", "session", "connection"])
def test_close_and_stop_time_out_if_broker_does_not_respond(url: str, put: Put, resource: str) -> None:
    """The calls return on time although the background executor is blocked. No message is lost, and close can be called again."""
    put("a", "b")
    connection = connect(url)
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    fill(consumer, 2)
    answered = threading.Event()
    connection._core.background.post(lambda: answered.wait(60))
    target: Any = {"consumer": consumer, "session": session, "connection": connection}[resource]
    began = time.monotonic()
    connection.stop(timeout=0.1)
    assert consumer.read_ahead.delivered == 0
    with pytest.raises(CloseTimeout):
        target.close(timeout=0.1)
    assert time.monotonic() - began < 10
    assert not target.closed
    answered.set()
    target.close()
    assert target.closed
    connection.close()
    counters = consumer.read_ahead
    assert (counters.delivered, counters.released, counters.buffered_messages) == (0, 2, 0)


@pytest.mark.rule("RA-22")
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT, AcknowledgeMode.TRANSACTED])
def test_removing_listener_waits_for_dispatcher_to_return_its_message(
    connection: Connection, put: Put, mode: AcknowledgeMode
) -> None:
    """The dispatcher has popped a message when another thread sets the listener to None.

    The setter must wait until the dispatcher has put the message back. Otherwise the application and the dispatcher would use the
    session concurrently, and the message could be both delivered and released.
    """
    put("0")
    taking, proceed = threading.Event(), threading.Event()
    session = connection.create_session(mode)
    consumer = session.create_consumer("Q", prefetch=10)
    pop = consumer._feed.pop

    def slow_pop() -> Any:
        popped = pop()
        if popped is not None and threading.current_thread() is session._core.guard.dispatcher:
            taking.set()
            proceed.wait(20)
        return popped

    consumer._feed.pop = slow_pop  # type: ignore[method-assign]  # pauses after the pop, before the dispatcher reads the listener
    listened: list[Message] = []
    consumer.listener = listened.append
    assert taking.wait(20)
    ending = threading.Thread(target=lambda: setattr(consumer, "listener", None))
    ending.start()
    ending.join(0.1)
    assert ending.is_alive()
    proceed.set()
    ending.join(20)
    received = consumer.receive(20)
    assert received is not None
    assert (received.text, received.delivery_count, listened) == ("0", 1, [])
    if mode is AcknowledgeMode.TRANSACTED:
        session.commit()
    elif mode is AcknowledgeMode.CLIENT:
        session.acknowledge()
    counters: Any = consumer.read_ahead
    assert (counters.fetched, counters.delivered, counters.released) == (1, 1, 0)
