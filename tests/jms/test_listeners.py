"""Message listeners, and closing a consumer that has one (RA-16, RA-18, RA-19, RA-22, RA-24, IF-12, IF-36)."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from jmsclient import (
    AcknowledgeMode,
    CloseReport,
    CloseTimeout,
    Connection,
    ConsumerOptions,
    IllegalStateError,
    Message,
    MessageConsumer,
)
from jmsclient.events import Event, subscribe
from jmsclient.testing import ManualClock
from tests.support.jms import fill, when
from tests.support.waiting import TIMEOUT, run_while_ticking, wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]
DELIVER_CURRENT_QUEUE = "queue:///Q?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_CURRENT"
DELIVER_ALL_QUEUE = "queue:///Q?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_ALL"


def test_listener_gets_messages_in_order_and_acknowledges(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    seen: list[str | None] = []
    session = connection.create_session()
    session.create_consumer("Q", listener=lambda message: seen.append(message.text))
    put("a", "b", "c")
    wait_until(lambda: len(seen) == 3)
    session.close()
    assert seen == ["a", "b", "c"]
    assert remaining_messages() == []


@pytest.mark.rule("IF-12")
def test_listener_error_redelivers_with_higher_delivery_count(connection: Connection, put: Put) -> None:
    seen: list[tuple[str | None, int]] = []
    events: list[Event] = []
    unsubscribe = subscribe(events.append)

    def listen(message: Message) -> None:
        seen.append((message.text, message.delivery_count))
        if len(seen) < 3:
            raise RuntimeError("no")

    session = connection.create_session()
    session.create_consumer("Q", listener=listen)
    put("a")
    wait_until(lambda: len(seen) == 3)
    session.close()
    unsubscribe()
    assert seen == [("a", 1), ("a", 2), ("a", 3)]
    assert [event.name for event in events].count("listener_failed") == 2


@pytest.mark.rule("IF-39")
def test_taken_message_is_lost_if_listener_raises(connection: Connection, put: Put, remaining_messages: RemainingMessages) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)

    def listen(message: Message) -> None:
        raise RuntimeError("no")

    session = connection.create_session()
    consumer = session.create_consumer(DELIVER_ALL_QUEUE)
    put("a", persistent=False)
    fill(consumer, 1, taken=True)
    consumer.listener = listen
    wait_until(lambda: any("lost because it was acknowledged on arrival" in event.text for event in events))
    unsubscribe()
    session.close()
    assert remaining_messages() == []


def test_session_belongs_to_its_dispatcher_while_a_listener_is_set(connection: Connection, put: Put) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT)
    seen: list[str | None] = []

    def listen(message: Message) -> None:
        session.create_producer("OUT").send("from the listener")
        message.acknowledge()
        seen.append(message.text)  # last, so that the test's refused calls cannot meet the listener's

    consumer = session.create_consumer("Q", listener=listen)
    put("a")
    wait_until(lambda: seen == ["a"])
    for call in (lambda: consumer.receive(0), session.recover, lambda: session.create_consumer("Q2")):
        with pytest.raises(IllegalStateError, match="dispatcher"):
            call()
    consumer.listener = None
    wait_until(lambda: not session._core.guard.active_thread)  # the session is busy until the running listener call returns
    assert session.create_consumer("OUT").receive(10) is not None


@pytest.mark.rule("RA-22")
def test_removing_listener_leaves_remaining_messages_buffered(connection: Connection, put: Put) -> None:
    put("a", "b", "c")
    session = connection.create_session()
    entered, proceed = threading.Event(), threading.Event()

    def listen(message: Message) -> None:
        entered.set()
        proceed.wait(30)

    consumer = session.create_consumer("Q", listener=listen)
    assert entered.wait(20)
    consumer.listener = None
    proceed.set()
    wait_until(lambda: session._core.guard.serving is None)
    messages = [consumer.receive(10) for _ in range(2)]
    assert [message and message.text for message in messages] == ["b", "c"]


@pytest.mark.parametrize(("policy", "total", "report"), [(DELIVER_CURRENT_QUEUE, 2, (0, 3)), (DELIVER_ALL_QUEUE, 5, (3, 0))])
@pytest.mark.slow_except(1)
def test_close_inside_listener_applies_close_policy_to_taken_messages(
    connection: Connection, put: Put, remaining_messages: RemainingMessages, policy: str, total: int, report: tuple[int, int]
) -> None:
    put("m1", "m2", "m3", "m4", "m5", persistent=False)
    seen: list[str | None] = []
    running: list[int] = []
    reports: list[CloseReport] = []
    session = connection.create_session()
    consumer = session.create_consumer(policy)
    fill(consumer, 5, taken=True)

    def listen(message: Message) -> None:
        assert not running
        running.append(1)
        seen.append(message.text)
        if message.text == "m2":
            reports.append(consumer.close())
            seen.append("after")
        running.pop()

    consumer.listener = listen
    wait_until(lambda: consumer.closed)
    assert seen[:3] == ["m1", "m2", "after"]
    assert len(seen) == total + 1
    assert (reports[0].delivered, reports[0].discarded) == report
    session.close()
    assert remaining_messages() == []


@pytest.mark.rule("RA-24")
@pytest.mark.parametrize("policy", ["DELIVER_ALL", "DELIVER_CURRENT"])
def test_close_inside_listener_raises_if_configured(connection: Connection, put: Put, policy: str) -> None:
    """The close raises only if it would have to deliver buffered messages. The consumer then stays open."""
    put("m1", "m2", "m3", persistent=False)
    received: list[str | None] = []
    raised: list[IllegalStateError] = []

    def listen(message: Message) -> None:
        received.append(message.text)
        if message.text == "m1":
            try:
                consumer.close()
            except IllegalStateError as error:
                raised.append(error)

    consumer = connection.create_session().create_consumer(
        f"queue:///Q?readAheadAllowed=YES&readAheadClosePolicy={policy}", options=ConsumerOptions(close_in_listener="raise")
    )
    fill(consumer, 3)
    consumer.listener = listen
    if policy == "DELIVER_ALL":
        wait_until(lambda: len(received) == 3)
        assert len(raised) == 1
        assert not consumer.closed
        consumer.close()
    wait_until(lambda: consumer.closed)
    assert len(received) == (3 if raised else 1)


def test_close_inside_listener_releases_kept_messages(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("m1", "m2", "m3", "m4", "m5")
    seen: list[str | None] = []
    session = connection.create_session()
    consumer: MessageConsumer

    def listen(message: Message) -> None:
        seen.append(message.text)
        if message.text == "m2":
            consumer.close()
            seen.append("after")

    connection.stop()
    consumer = session.create_consumer("Q", listener=listen)
    connection.start()
    wait_until(lambda: consumer.closed)
    assert seen == ["m1", "m2", "after"]
    session.close()
    assert remaining_messages() == [("m3", 1), ("m4", 1), ("m5", 1)]


@pytest.mark.parametrize("target", ["session", "connection"])
def test_listener_cannot_close_session_or_connection(connection: Connection, put: Put, target: str) -> None:
    errors: list[Exception] = []
    session = connection.create_session()

    def listen(message: Message) -> None:
        try:
            (session if target == "session" else connection).close()
        except IllegalStateError as error:
            errors.append(error)

    session.create_consumer("Q", listener=listen)
    put("a")
    wait_until(lambda: errors)


@pytest.mark.rule("RA-18")
def test_deliver_all_policy_delivers_taken_messages_and_releases_kept_messages(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    """The persistent message P3 is released, and the non-persistent N4 behind it is still delivered."""
    for text, persistent in (("N1", False), ("N2", False), ("P3", True), ("N4", False)):
        put(text, persistent=persistent)
    seen: list[str | None] = []
    entered, proceed = threading.Event(), threading.Event()

    def listen(message: Message) -> None:
        seen.append(message.text)
        entered.set()
        proceed.wait(30)

    session = connection.create_session()
    consumer = session.create_consumer(DELIVER_ALL_QUEUE)
    fill(consumer, 4)
    consumer.listener = listen
    assert entered.wait(20)
    when(lambda: consumer.read_ahead.released == 1, proceed.set)
    report = consumer.close()
    assert seen == ["N1", "N2", "N4"]
    assert (report.released, report.discarded) == (1, 0)
    session.close()
    assert remaining_messages() == [("P3", 1)]


@pytest.mark.rule("RA-16")
def test_deliver_current_policy_discards_the_buffer_after_the_running_listener_call(connection: Connection, put: Put) -> None:
    put("a", "b", "c", persistent=False)
    seen: list[str | None] = []
    entered, proceed = threading.Event(), threading.Event()

    def listen(message: Message) -> None:
        seen.append(message.text)
        entered.set()
        proceed.wait(30)

    consumer = connection.create_session().create_consumer(DELIVER_CURRENT_QUEUE)
    fill(consumer, 3)
    consumer.listener = listen
    assert entered.wait(20)
    when(lambda: consumer.read_ahead.discarded_on_close == 2, proceed.set)
    assert consumer.close() == CloseReport(0, 0, 2)
    assert seen == ["a"]


@pytest.mark.rule("RA-16")
def test_close_without_listener_discards_and_reports_taken_messages(connection: Connection, put: Put) -> None:
    put("a", "b", persistent=False)
    put("P")
    consumer = connection.create_session().create_consumer(DELIVER_ALL_QUEUE)
    fill(consumer, 3)
    assert consumer.close() == CloseReport(0, 1, 2)
    assert consumer.read_ahead.discarded_on_close == 2


@pytest.mark.rule("RA-19")
@pytest.mark.slow_except(1)
def test_close_times_out_and_can_be_called_again(
    clocked_connection: Connection, clock: ManualClock, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a")
    entered, proceed = threading.Event(), threading.Event()

    def listen(message: Message) -> None:
        entered.set()
        proceed.wait(3 * TIMEOUT)

    session = clocked_connection.create_session()
    consumer = session.create_consumer("Q", listener=listen)
    assert entered.wait(20)
    with pytest.raises(CloseTimeout) as caught:
        run_while_ticking(clock, lambda: consumer.close(timeout=0.1))
    assert caught.value.listener_running
    proceed.set()
    consumer.close()
    assert consumer.closed
    session.close()
    assert remaining_messages() == []


@pytest.mark.rule("RA-19")
def test_deliver_all_timeout_reports_remaining_message_count(connection: Connection, put: Put) -> None:
    put("a", "b", "c", persistent=False)
    entered, proceed = threading.Event(), threading.Event()
    seen: list[str | None] = []

    def listen(message: Message) -> None:
        entered.set()
        proceed.wait(30)
        seen.append(message.text)

    consumer = connection.create_session().create_consumer(DELIVER_ALL_QUEUE)
    fill(consumer, 3)
    consumer.listener = listen
    assert entered.wait(20)
    with pytest.raises(CloseTimeout) as caught:
        consumer.close(timeout=0.05)
    assert caught.value.left == 2
    proceed.set()
    assert consumer.close().discarded == 0
    assert seen == ["a", "b", "c"]


def test_immediate_close_does_not_wait_for_listener(
    clocked_connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a")
    put("b", "c", persistent=False)
    entered, proceed, returned = threading.Event(), threading.Event(), threading.Event()

    def listen(message: Message) -> None:
        entered.set()
        proceed.wait(TIMEOUT)
        returned.set()

    session = clocked_connection.create_session()
    consumer = session.create_consumer(DELIVER_ALL_QUEUE)
    fill(consumer, 3)
    consumer.listener = listen
    assert entered.wait(20)
    assert consumer.close(immediate=True) == CloseReport(0, 0, 2)
    assert not returned.is_set()
    proceed.set()
    wait_until(lambda: session._core.guard.serving is None)
    session.close()
    assert remaining_messages() == []
