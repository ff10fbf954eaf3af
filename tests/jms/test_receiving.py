"""Receive and iteration: waiting, order, prefetch and timeouts (RA-6, RA-17, RA-23, RA-26, IF-1, IF-4, IF-16, IF-39)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import (
    Connection,
    ConsumerOptions,
    IllegalStateError,
    MessageConsumer,
    MessageFormatError,
    RequestTimeoutError,
    connect,
)
from jmsclient.clock import SystemWakeup
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock
from jmsclient.testing.scripted.backend import ScriptedBackend
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.transport.registry import parse_url
from tests.support.jms import fill, when
from tests.support.waiting import run_while_ticking, wait_until

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]
READ_AHEAD_QUEUE = "queue:///Q?readAheadAllowed=YES"


def call_later(seconds: float, call: Callable[[], Any]) -> threading.Timer:
    timer = threading.Timer(seconds, call)
    timer.start()
    return timer


@pytest.mark.rule("IF-1")
@pytest.mark.parametrize("timeout", [-1, -0.001, float("nan"), "1", True])
def test_bad_timeouts_are_refused_before_anything_happens(connection: Connection, put: Put, timeout: Any) -> None:
    consumer = connection.create_session().create_consumer("Q", prefetch=0)
    with pytest.raises(ValueError, match="timeout="):
        consumer.receive(timeout)
    assert consumer.read_ahead.requests_sent == 0


@pytest.mark.parametrize("timeout", [None, 2**63 - 1, float("inf")])
@pytest.mark.slow_except(1)
def test_unlimited_timeout_waits_for_message(connection: Connection, put: Put, timeout: Any) -> None:
    consumer = connection.create_session().create_consumer("Q")
    sent: list[float] = []
    timer = call_later(0.3, lambda: (sent.append(time.monotonic()), put("m1")))
    message = consumer.receive(timeout)
    assert message is not None
    assert message.text == "m1"
    assert sent
    timer.join()


@pytest.mark.parametrize("timeout", [0, 0.001])
def test_zero_and_tiny_timeouts_return_promptly(clocked_connection: Connection, clock: ManualClock, timeout: float) -> None:
    consumer = clocked_connection.create_session().create_consumer("Q")
    assert run_while_ticking(clock, lambda: consumer.receive(timeout)) is None


@pytest.mark.parametrize("prefetch", [0, 10])
def test_receive_no_wait_polls_the_broker(connection: Connection, put: Put, prefetch: int) -> None:
    put("m1", "m2", "m3")
    consumer = connection.create_session().create_consumer("Q", prefetch=prefetch)
    results = [consumer.receive_no_wait() for _ in range(4)]
    assert [message and message.text for message in results] == ["m1", "m2", "m3", None]


def test_no_demand_is_left_by_a_receive_that_timed_out(connection: Connection, other: Connection, put: Put) -> None:
    a = connection.create_session().create_consumer("Q", prefetch=0)
    assert a.receive(0.05) is None
    put("m1", "m2")
    time.sleep(0.2)
    assert a.read_ahead.buffered_messages == 0
    b = other.create_session().create_consumer("Q", prefetch=0)
    first, second = b.receive(10), a.receive(10)
    assert first is not None
    assert second is not None
    assert [(m.text, m.delivery_count, m.redelivered) for m in (first, second)] == [("m1", 1, False), ("m2", 1, False)]


def test_close_after_timed_out_receive_leaves_messages_on_queue(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    a = connection.create_session().create_consumer("Q", prefetch=0)
    assert a.receive(0.05) is None
    put("m1", "m2")
    a.close()
    assert remaining_messages() == [("m1", 1), ("m2", 1)]


@pytest.mark.rule("IF-16")
def test_prefetch_0_fetches_one_at_a_time(connection: Connection, put: Put) -> None:
    put("m1", "m2", "m3")
    consumer = connection.create_session().create_consumer(READ_AHEAD_QUEUE, prefetch=0)
    assert consumer.read_ahead.status.name == "INHIBITED"
    assert "prefetch=0" in consumer.read_ahead.explain()
    for _ in range(2):
        assert consumer.receive(10) is not None
        assert consumer.read_ahead.buffered_messages == 0
    assert consumer.read_ahead.fetched == 2


@pytest.mark.rule("RA-6")
@pytest.mark.parametrize("size", range(1, 11))
@pytest.mark.slow_except(5)
def test_kept_and_taken_messages_are_delivered_in_arrival_order(
    connection: Connection, put: Put, size: int, balanced: Callable[[MessageConsumer], bool]
) -> None:
    """N stands for a non-persistent message and P for a persistent one."""
    for text, persistent in (("N1", False), ("N2", False), ("P3", True), ("N4", False)):
        put(text, persistent=persistent)
    session = connection.create_session()
    consumer = session.create_consumer(READ_AHEAD_QUEUE, options=ConsumerOptions(read_ahead_messages=size))
    assert consumer.read_ahead.status.name == "YES"
    assert [message and message.text for message in (consumer.receive(10) for _ in range(4))] == ["N1", "N2", "P3", "N4"]
    assert balanced(consumer)


@pytest.mark.rule("RA-5")
def test_read_ahead_takes_only_non_persistent_messages(connection: Connection, put: Put) -> None:
    put("N1", persistent=False)
    put("P2")
    consumer = connection.create_session().create_consumer(READ_AHEAD_QUEUE)
    fill(consumer, 2)
    assert consumer.read_ahead.buffered_taken == 1


@pytest.mark.rule("IF-39")
def test_iteration_acknowledges_message_when_next_is_requested(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b", "c")
    session = connection.create_session()
    with session.create_consumer("Q") as consumer:
        seen = []
        for message in consumer:
            seen.append(message.text)
            if len(seen) == 2:
                break
    assert seen == ["a", "b"]
    assert remaining_messages() == [("c", 1)]


@pytest.mark.rule("IF-39")
@pytest.mark.parametrize("level", ["consumer", "session", "connection"])
@pytest.mark.slow_except(1)
def test_exception_in_with_block_requeues_current_message(
    url: str, connection: Connection, put: Put, remaining_messages: RemainingMessages, level: str
) -> None:
    from jmsclient import connect

    put("a", "b")
    own_connection = connect(url)
    session = own_connection.create_session()
    consumer = session.create_consumer("Q")
    block: Any = {"consumer": consumer, "session": session, "connection": own_connection}[level]

    def work() -> None:
        with block:
            for message in consumer:
                if message.text == "b":
                    raise RuntimeError("no")

    with pytest.raises(RuntimeError):
        work()
    own_connection.close()
    assert remaining_messages() == [("b", 2)]


def test_auto_receive_acknowledges_before_it_returns(
    connection: Connection, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b")
    consumer = connection.create_session().create_consumer("Q")

    def work() -> None:
        with consumer:
            assert consumer.receive(10) is not None
            raise RuntimeError("no")

    with pytest.raises(RuntimeError):
        work()
    assert remaining_messages() == [("b", 1)]


@pytest.mark.rule("RA-23")
@pytest.mark.parametrize("target", ["consumer", "session", "connection"])
def test_close_wakes_a_receive(
    url: str, clocked_connection: Connection, clock: ManualClock, put: Put, remaining_messages: RemainingMessages, target: str
) -> None:
    """The clock stands still, so neither call can end by a timeout."""
    own_connection = connect_to(replace(parse_url(url), clock=clock), start=True, request_timeout=10.0, options=ConnectionOptions())
    session = own_connection.create_session()
    consumer = session.create_consumer("Q")
    result: list[Any] = []
    thread = threading.Thread(target=lambda: result.append(consumer.receive()))
    thread.start()
    wait_until(lambda: session._core.guard.active_thread)
    {"consumer": consumer, "session": session, "connection": own_connection}[target].close()
    thread.join(20)
    assert result == [None]
    with pytest.raises(IllegalStateError):
        consumer.receive(0)
    put("m1")
    assert remaining_messages() == [("m1", 1)]
    own_connection.close()


def test_iteration_ends_when_another_thread_closes(connection: Connection, put: Put) -> None:
    put("a")
    consumer = connection.create_session().create_consumer("Q")
    closing = when(lambda: consumer.read_ahead.delivered == 1, consumer.close)
    assert [message.text for message in consumer] == ["a"]
    closing.join()


def test_concurrent_receive_raises_without_disturbing_first_thread(connection: Connection, put: Put) -> None:
    session = connection.create_session()
    consumer = session.create_consumer("Q")
    result: list[Any] = []
    thread = threading.Thread(target=lambda: result.append(consumer.receive(20)))
    thread.start()
    wait_until(lambda: session._core.guard.active_thread)
    with pytest.raises(IllegalStateError, match="not thread-safe"):
        consumer.receive(0)
    put("m")
    thread.join(20)
    assert result[0].text == "m"
    assert consumer.receive(0) is None


def test_threads_may_use_a_session_sequentially(connection: Connection, put: Put) -> None:
    put(*[str(number) for number in range(6)])
    consumer = connection.create_session().create_consumer("Q")
    seen: list[str | None] = []

    def receive_one() -> None:
        message = consumer.receive(10)
        assert message is not None
        seen.append(message.text)

    for _ in range(6):
        thread = threading.Thread(target=receive_one)
        thread.start()
        thread.join()
    assert seen == ["0", "1", "2", "3", "4", "5"]


def test_stopped_connection_delivers_nothing(connection: Connection, put: Put) -> None:
    """A receive waits until the connection is started (RA-12)."""
    consumer = connection.create_session().create_consumer("Q")
    put("a")
    connection.stop()
    assert consumer.receive(0.05) is None
    call_later(0.1, connection.start)
    message = consumer.receive(5)
    assert message is not None
    assert message.text == "a"


@pytest.mark.rule("RA-17")
def test_quiesced_consumer_delivers_only_buffered_messages(connection: Connection, put: Put) -> None:
    put("a", "b", persistent=False)
    consumer = connection.create_session().create_consumer(READ_AHEAD_QUEUE)
    fill(consumer, 2)
    assert consumer.quiesce() == 2
    put("c", persistent=False)
    results = [consumer.receive(5) for _ in range(3)]
    assert [message and message.text for message in results] == ["a", "b", None]
    assert consumer.close().discarded == 0


def test_receive_body_with_wrong_type_leaves_message_in_buffer(connection: Connection, put: Put) -> None:
    put("text")
    consumer = connection.create_session().create_consumer("Q")
    with pytest.raises(MessageFormatError, match="TEXT"):
        consumer.receive_body(dict, 1)
    assert consumer.receive_body(str, 10) == "text"


@pytest.mark.rule("IF-40")
def test_interrupted_receive_withdraws_its_demand(connection: Connection, other: Connection, put: Put) -> None:
    """The next message goes to another consumer (IF-4)."""
    consumer = connection.create_session().create_consumer("Q", prefetch=0)
    session: Any = consumer._core.owner

    class InterruptedWakeup(SystemWakeup):
        def wait(self, timeout: float | None = None) -> bool:
            raise KeyboardInterrupt

    session.resources.wakeup, wakeup = InterruptedWakeup(), session.resources.wakeup
    with pytest.raises(KeyboardInterrupt):
        consumer.receive(5)
    session.resources.wakeup = wakeup
    time.sleep(0.05)
    put("m")
    message = other.create_session().create_consumer("Q", prefetch=0).receive(10)
    assert message is not None
    assert consumer.read_ahead.buffered_messages == 0


def test_consumer_close_is_idempotent_and_later_receive_raises(connection: Connection) -> None:
    consumer = connection.create_session().create_consumer("Q")
    consumer.close()
    consumer.close()
    with pytest.raises(IllegalStateError):
        consumer.receive()
    assert list(consumer) == []


# -- a broker that answers drains late --


def slow_drains(monkeypatch: pytest.MonkeyPatch, times: int) -> list[float]:
    """Make the first `times` drains time out. Return a list that collects the timeout of each drain."""
    timeouts: list[float] = []
    drain = ScriptedReceiver.drain

    def drained(self: ScriptedReceiver, deadline: float | None) -> None:
        timeouts.append(float("inf") if deadline is None else deadline - self.transport.clock.monotonic())
        if len(timeouts) > times:
            drain(self, deadline)
            return
        with self.state.lock:
            self.demand = 0  # the broker drains, but its response arrives too late
        raise RequestTimeoutError("no answer")

    monkeypatch.setattr(ScriptedReceiver, "drain", drained)
    return timeouts


def test_receive_with_prefetch_times_out_despite_slow_drain(monkeypatch: pytest.MonkeyPatch) -> None:
    """The receive returns on time and leaves the demand unknown. The next receive that has to wait drains again."""
    timeouts = slow_drains(monkeypatch, 2)
    with ScriptedBackend() as backend, connect(backend.url, request_timeout=5.0) as connection:
        consumer = connection.create_session().create_consumer("Q", prefetch=10)
        assert consumer.receive(0.0) is None
        assert timeouts[0] <= 1.0
        assert consumer._core.intake.demand_unknown
        results: list[str | None] = []
        waiting = threading.Thread(
            target=lambda: results.extend(message.text for message in [consumer.receive(10.0)] if message is not None)
        )
        waiting.start()
        backend.deliver("Q", "late")
        waiting.join(10.0)
        assert results == ["late"]
        assert not consumer._core.intake.demand_unknown
        backend.deliver("Q", [str(number) for number in range(30)])
        texts = [consumer.receive(5.0) for _ in range(30)]
        assert [message.text for message in texts if message is not None] == [str(number) for number in range(30)]


@pytest.mark.rule("IF-18")
def test_receive_without_prefetch_raises_if_drain_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without prefetch, leftover demand would fetch a message that no receive is waiting for (IF-18)."""
    timeouts = slow_drains(monkeypatch, 1)
    with ScriptedBackend() as backend, connect(backend.url, request_timeout=5.0) as connection:
        consumer = connection.create_session().create_consumer("Q", prefetch=0)
        with pytest.raises(RequestTimeoutError):
            consumer.receive(0.0)
        assert timeouts[0] > 1.0
        backend.deliver("Q", "later")
        message = consumer.receive(5.0)
        assert message is not None
        assert message.text == "later"
