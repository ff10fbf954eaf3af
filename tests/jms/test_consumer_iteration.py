"""Iterating over a consumer while other iterators, closes or expiry intervene between two steps (IF-39, RA-11, RA-25)."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, IllegalStateError, MessageConsumer
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import Arrival
from tests.support.jms import fill

Put = Callable[..., list[str]]
RemainingMessages = Callable[..., list[tuple[str | None, int]]]


@pytest.fixture
def consumer(connection: Connection) -> MessageConsumer:
    return connection.create_session().create_consumer("Q")


def fill_buffer(consumer: MessageConsumer, count: int) -> None:
    fill(consumer, count)


@pytest.mark.rule("IF-39")
def test_second_iterator_acknowledges_the_current_message_of_the_first_iterator(
    connection: Connection, consumer: MessageConsumer, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b", "c", "d")
    first, second = iter(consumer), iter(consumer)
    assert [next(first).text, next(second).text, next(first).text] == ["a", "b", "c"]
    consumer._core.reader.retry_current()
    consumer.close()
    assert remaining_messages() == [("c", 2), ("d", 1)]


@pytest.mark.rule("IF-39")
def test_next_receive_and_for_loop_can_be_mixed(consumer: MessageConsumer, put: Put, remaining_messages: RemainingMessages) -> None:
    put("a", "b", "c", "d")
    assert next(consumer).text == "a"
    for message in consumer:
        assert message.text == "b"
        break
    received = consumer.receive(5)
    assert received is not None
    assert received.text == "c"
    consumer.close()
    assert list(consumer) == []
    with pytest.raises(StopIteration):
        next(consumer)
    assert remaining_messages() == [("d", 1)]


@pytest.mark.rule("RA-26")
def test_current_message_is_not_counted_as_buffered(
    consumer: MessageConsumer, put: Put, balanced: Callable[[MessageConsumer], bool]
) -> None:
    put("a", "b", "c")
    fill_buffer(consumer, 3)
    loop = iter(consumer)
    for remaining in (2, 1, 0):
        next(loop)
        assert consumer.read_ahead.buffered_messages == remaining
        assert balanced(consumer)
    consumer.close()


@pytest.mark.rule("RA-25")
def test_close_releases_messages_that_suspended_iterator_has_not_yielded(
    consumer: MessageConsumer, put: Put, remaining_messages: RemainingMessages
) -> None:
    put("a", "b", "c")
    fill_buffer(consumer, 3)
    loop = iter(consumer)
    assert next(loop).text == "a"
    consumer.close()
    assert next(loop, None) is None
    assert remaining_messages() == [("b", 1), ("c", 1)]


@pytest.mark.rule("RA-11")
def test_iteration_skips_expired_message(clocked_connection: Connection, clock: ManualClock) -> None:
    session = clocked_connection.create_session()
    producer = session.create_producer("Q")
    producer.send("short", time_to_live=10)
    producer.send("long")
    producer.send("lasting", time_to_live=1000)
    consumer = session.create_consumer("Q")
    fill_buffer(consumer, 3)
    clock.advance(60)
    loop = iter(consumer)
    assert [next(loop).text, next(loop).text] == ["long", "lasting"]
    assert consumer.read_ahead.expired == 1
    consumer.close()


def run_during_acknowledge(consumer: MessageConsumer, monkeypatch: pytest.MonkeyPatch, call: Callable[[], object]) -> None:
    """Run `call` on another thread while the iterator acknowledges its current message."""
    receiver = consumer._core.receiver.present
    assert receiver is not None
    accept = type(receiver).accept

    def accept_and_call(self: Any, arrival: Arrival) -> None:
        accept(self, arrival)
        if self is receiver:
            thread = threading.Thread(target=call)
            thread.start()
            thread.join()

    monkeypatch.setattr(type(receiver), "accept", accept_and_call)


def begin_to_close(consumer: MessageConsumer) -> None:
    consumer._core.feed.mark_closing()
    consumer._core.intake.close(None, keep_receiver=True)


def test_messages_released_during_acknowledge_are_not_yielded(
    consumer: MessageConsumer, put: Put, remaining_messages: RemainingMessages, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A close empties the buffer after the iterator has checked for a message and before it pops one."""
    put("a", "b", "c")
    fill_buffer(consumer, 3)
    loop = iter(consumer)
    assert next(loop).text == "a"
    run_during_acknowledge(consumer, monkeypatch, lambda: begin_to_close(consumer))
    assert next(loop, None) is None
    monkeypatch.undo()
    consumer.close()
    assert remaining_messages() == [("b", 1), ("c", 1)]


def test_new_iterator_yields_nothing_if_close_wins_the_race(
    consumer: MessageConsumer, put: Put, remaining_messages: RemainingMessages, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A close empties the buffer during the first step of a new iterator."""
    put("a", "b")
    assert next(consumer).text == "a"
    fill_buffer(consumer, 1)
    run_during_acknowledge(consumer, monkeypatch, lambda: begin_to_close(consumer))
    assert list(consumer) == []
    monkeypatch.undo()
    consumer.close()
    assert remaining_messages() == [("b", 1)]


def test_iteration_on_busy_session_is_refused_without_losing_messages(consumer: MessageConsumer, put: Put) -> None:
    put("a", "b")
    fill_buffer(consumer, 2)
    loop = iter(consumer)
    assert next(loop).text == "a"
    session = consumer._core.owner
    session.guard.active_thread = threading.get_ident() + 1
    with pytest.raises(IllegalStateError, match="not thread-safe"):
        next(loop)
    session.guard.active_thread = 0
    assert next(consumer).text == "b"
    consumer.close()


@pytest.mark.rule("IF-39")
@pytest.mark.parametrize("mode", [AcknowledgeMode.CLIENT, AcknowledgeMode.INDIVIDUAL, AcknowledgeMode.DUPS_OK])
@pytest.mark.slow_except(1)
def test_iteration_acknowledges_like_receive_in_non_auto_modes(
    connection: Connection, put: Put, remaining_messages: RemainingMessages, mode: AcknowledgeMode
) -> None:
    put("a", "b", "c")
    session = connection.create_session(mode)
    with session.create_consumer("Q") as consumer:
        for message in consumer:
            message.acknowledge()
            if message.text == "b":
                break
    session.close()
    assert remaining_messages() == [("c", 1)]


@pytest.mark.parametrize(("released", "expected"), [(["a"], ["b", "c"]), (["a", "b", "c"], [])])
@pytest.mark.slow_except(1)
def test_message_released_concurrently_from_buffer_is_not_delivered(
    connection: Connection,
    put: Put,
    remaining_messages: RemainingMessages,
    monkeypatch: pytest.MonkeyPatch,
    released: list[str],
    expected: list[str],
) -> None:
    """Without the GIL, another thread can remove the head between the peek and the pop."""
    before_pop: list[Callable[[], object]] = []

    class RacingQueue(deque[Any]):
        def popleft(self) -> Any:
            if before_pop:
                before_pop.pop()()
            return super().popleft()

    monkeypatch.setattr("jmsclient.buffer.buffer.deque", RacingQueue)
    consumer = connection.create_session().create_consumer("Q")
    put("a", "b", "c")
    fill(consumer, 3)
    consumer.quiesce()
    before_pop.append(lambda: consumer._core.intake.release_buffered(lambda arrival: arrival.content.body() in released))
    assert [message.text for message in consumer] == expected
    consumer.close()
    assert remaining_messages() == [(text, 1) for text in released]
