"""Tests the growing redelivery delay after handler failures (IF-12, TR-45, TR-57, TR-62, TR-66, TR-67).

A release caused by a stop or a suspension does not count towards the redelivery limit. The tests use a manual clock.
"""

from __future__ import annotations

import logging
import queue as queues
import secrets
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import Message, Retry, Status, TransientError, Worker, connect
from jmsclient.cli.config_checks import check_start
from jmsclient.errors import ConfigurationError
from jmsclient.history.memory import MemoryHistory
from jmsclient.jms.connection import connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.transport.registry import parse_url
from tests.support.waiting import wait_until

Q = "queue:///orders"
WithManualClock = Callable[[Worker], Worker]


@pytest.fixture(params=["scripted", "embedded"])
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    """Provide the URL of a provider that cannot delay a redelivery (scripted) or that can (embedded)."""
    if request.param == "embedded":
        yield f"embedded:backing-off-{secrets.token_hex(6)}?redelivery_limit=-1"
    else:
        with ScriptedBackend() as backend:
            yield backend.url
            assert backend.violations == []


class FailingHandler:
    """A handler that records its calls. While `broken` is true, it raises for bodies that start with `!`."""

    def __init__(self) -> None:
        self.broken = True
        self._calls: queues.Queue[tuple[str, int]] = queues.Queue()

    def __call__(self, message: Message) -> None:
        text = str(message.body)
        self._calls.put((text, message.delivery_count))
        if self.broken and text.startswith("!"):
            raise ValueError("no")

    def next(self) -> tuple[str, int]:
        return self._calls.get(timeout=30)

    def next_calls(self, number: int) -> list[tuple[str, int]]:
        return [self.next() for _ in range(number)]

    @property
    def is_idle(self) -> bool:
        """Whether no new call has been recorded after a short wait."""
        time.sleep(0.03)
        return self._calls.empty()


@pytest.fixture
def send_texts(url: str, clock: ManualClock) -> Iterator[Callable[..., None]]:
    """Provide a function that sends texts over a connection that uses the manual clock."""
    with connect_to(
        replace(parse_url(url), clock=clock), start=True, request_timeout=10.0, options=ConnectionOptions()
    ) as connection:
        producer = connection.create_session().create_producer(Q)
        yield lambda *texts: producer.send_many(texts) and None


def advance_to_next_call(handler: FailingHandler, clock: ManualClock, wait: float) -> tuple[str, int]:
    """Advance the clock until the handler runs again, and return that call. Assert that at least `wait` seconds passed."""
    passed = 0.0
    while handler.is_idle:
        assert passed < 2 * wait + 1, "the handler did not run again"
        clock.advance(wait / 8)
        passed += wait / 8
    assert passed >= wait - 1e-6
    return handler.next()


@pytest.mark.rule("IF-12")
@pytest.mark.parametrize("settings", [{}, {"concurrency": 2}, {"transacted": True}], ids=str)
@pytest.mark.slow
def test_redelivery_delay_doubles_from_the_second_failure_on(
    url: str, send_texts: Callable[..., None], with_manual_clock: WithManualClock, clock: ManualClock, settings: dict[str, Any]
) -> None:
    handler = FailingHandler()
    worker = with_manual_clock(Worker(url, history=MemoryHistory(clock=clock)))
    worker.trigger(Q, on_error="redeliver", **settings)(handler)
    with worker:
        send_texts("!")
        assert handler.next_calls(2) == [("!", 1), ("!", 2)]
        for count, wait in enumerate((0.1, 0.2, 0.4, 0.8, 1.6), 3):
            assert advance_to_next_call(handler, clock, wait) == ("!", count)


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize(
    ("settings", "others_wait"), [({}, True), ({"concurrency": 2, "prefetch": 1}, True), ({"concurrency": 2}, False)]
)
@pytest.mark.slow_except(1)
def test_backoff_blocks_later_messages_only_on_ordered_trigger(
    url: str,
    send_texts: Callable[..., None],
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    settings: dict[str, Any],
    others_wait: bool,
) -> None:
    """Order is kept by a serial trigger or a prefetch of one. Otherwise later messages continue."""
    handler = FailingHandler()
    worker = with_manual_clock(Worker(url, history=MemoryHistory(clock=clock)))
    worker.trigger(Q, on_error="redeliver", **settings)(handler)
    with worker:
        send_texts("!a", "b")
        first = handler.next_calls(2 if others_wait else 3)
        assert sorted(first) == [("!a", 1), ("!a", 2)] + ([] if others_wait else [("b", 1)])
        assert handler.is_idle
        handler.broken = False
        assert advance_to_next_call(handler, clock, 0.1) == ("!a", 3)
        if others_wait:
            assert handler.next() == ("b", 1)


@pytest.mark.rule("TR-67")
def test_messages_waiting_for_redelivery_fill_at_most_half_of_the_prefetch_window(
    backend: ScriptedBackend, with_manual_clock: WithManualClock, clock: ManualClock
) -> None:
    """Further failed messages are released immediately and counted as deliveries. Fetching pauses until a held message is due."""
    handler = FailingHandler()
    worker = with_manual_clock(Worker(backend.url, history=MemoryHistory(clock=clock)))
    worker.trigger(Q, on_error="redeliver", concurrency=2, prefetch=8, resolver=lambda _: Status.NEW)(handler)
    with worker:
        backend.deliver(Q, [f"!{number}" for number in range(40)], delivery_count=7)
        assert [count for _, count in handler.next_calls(8)] == [7] * 8
        wait_until(lambda: len(backend.waiting(Q)) == 36)
        assert handler.is_idle
        assert (len(backend.unsettled(Q)), backend.demand(Q)) == (4, 0)
        clock.advance(3.3)
        assert handler.next()


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize("how", ["a suspension", "a stop"])
def test_release_on_suspend_or_stop_does_not_count_as_redelivery(how: str) -> None:
    """The redelivery limit is zero, so a single counted redelivery would dead-letter the message."""
    url = f"embedded:uncounted-{secrets.token_hex(6)}?redelivery_limit=0"
    handler = FailingHandler()

    def book(message: Message) -> None:
        try:
            handler(message)
        except ValueError as error:
            raise TransientError("the till is down") from error

    worker = Worker(url)
    if how == "a suspension":
        worker.trigger(Q, on_retry_failure="suspend")(book)
    else:
        worker.trigger(Q, retry=Retry(1, first=600.0, factor=1))(book)
    with connect(url) as connection:
        connection.create_session().create_producer(Q).send("!")
        for _ in range(3):
            with worker:
                assert handler.next() == ("!", 1)
                if how == "a suspension":
                    wait_until(lambda: worker.triggers[Q].reason == "retry_failure")
                    wait_until(lambda: connection.administration.statistics(Q).messages_current == 1)
                    worker.triggers[Q].resume()
                    assert handler.next() == ("!", 1)
                wait_until(lambda: worker.triggers[Q].counters["retrying"] or how == "a suspension")
        handler.broken = False
        with worker:
            assert handler.next() == ("!", 1)
        wait_until(lambda: connection.administration.statistics(Q).messages_pending == 0)
        assert connection.administration.statistics(Q).messages_acknowledged == 1


@pytest.mark.parametrize("history", [None, "memory:"])
@pytest.mark.parametrize(("queue", "settings"), [("DLQ", {}), ("orders", {"error_destination": "orders", "in_doubt": "run"})])
def test_trigger_on_its_own_dead_letter_queue_needs_a_durable_history(history, queue, settings) -> None:
    worker = Worker("embedded:", history=history)
    worker.trigger(queue, **settings)(FailingHandler())
    with pytest.raises(ConfigurationError, match=r"own dead letter queue.*error_destination="):
        check_start(worker)


@pytest.mark.slow
def test_trigger_does_not_dead_letter_to_its_own_queue(with_manual_clock: WithManualClock, clock: ManualClock) -> None:
    """A copy to the same queue would loop forever, or be discarded as a Duplicate."""
    url = f"embedded:own-{secrets.token_hex(6)}"
    handler = FailingHandler()
    history = MemoryHistory(clock=clock)
    history.durable = True
    worker = with_manual_clock(Worker(url, history=history))
    worker.trigger("queue:///DLQ")(handler)
    with connect_to(
        replace(parse_url(url), clock=clock), start=True, request_timeout=10.0, options=ConnectionOptions()
    ) as connection:
        connection.create_session().create_producer("DLQ").send("!")
        with worker:
            assert handler.next() == ("!", 1)
            for wait in (0.0, 0.1, 0.2, 0.4):
                assert advance_to_next_call(handler, clock, wait)[0] == "!"
            for _ in range(20):
                clock.advance(1.0)
                time.sleep(0.005)
        statistics = connection.administration.statistics("DLQ")
        assert (statistics.messages_received, statistics.messages_acknowledged, statistics.messages_current) == (1, 0, 1)


@pytest.mark.slow_except(1)
def test_repeated_failure_of_message_is_logged_once(
    url: str,
    send_texts: Callable[..., None],
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    caplog: pytest.LogCaptureFixture,
) -> None:
    handler = FailingHandler()
    worker = with_manual_clock(Worker(url, history=MemoryHistory(clock=clock)))
    worker.trigger(Q, on_error="redeliver")(handler)
    with worker:
        send_texts("!")
        handler.next_calls(2)
        for wait in (0.1, 0.2, 0.4):
            advance_to_next_call(handler, clock, wait)
    records = [
        record for record in caplog.records if getattr(record, "event", "") == "handler_failed" and record.levelno >= logging.INFO
    ]
    assert [record.exc_info is not None for record in records] == [True]
