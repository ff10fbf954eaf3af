"""Tests deferred copies of in-progress messages, on a provider that cannot delay a redelivery.

The trigger holds such a copy, decides it again when its state may have changed, and releases it before the provider's hold limit
(TR-67, TR-35, RA-15). The tests use a manual clock.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import Delivery, Message, Worker
from jmsclient.events import Event
from jmsclient.history.commands import Claim
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.contract import Verb
from tests.support.recorded import named, verbs
from tests.support.trigger.deferred import advance_while_held
from tests.support.waiting import wait_until

Q = "queue:///orders"
WithManualClock = Callable[[Worker], Worker]


def copy_of(uuid: str, body: str = "copy") -> Message:
    return Message(body, properties={"uuid": uuid})


@pytest.fixture
def history(clock: ManualClock) -> DocumentHistory:
    return MemoryHistory(clock=clock)


@pytest.fixture
def limited_backend() -> Any:
    """Provide a backend with a hold limit of twenty seconds."""
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, hold_limit=20.0)) as backend:
        yield backend
        assert backend.violations == []


@pytest.mark.rule("TR-67")
@pytest.mark.parametrize("settings", [{"micro_batch": 4}, {"batch": 4}, {"concurrency": 4}], ids=str)
@pytest.mark.parametrize("fails", [False, True])
def test_deferred_copies_are_decided_when_original_finishes(
    backend: ScriptedBackend, history: DocumentHistory, with_manual_clock: WithManualClock, settings: dict[str, int], fails: bool
) -> None:
    """The copies are decided immediately, without the five-second delay of TR-35."""
    proceed = threading.Event()
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, on_error="acknowledge", **settings)  # type: ignore[arg-type]
    def book() -> None:
        ran.append("ran")
        assert proceed.wait(60)
        if fails:
            raise ValueError("not today")

    with worker:
        backend.deliver(Q, [copy_of("1") for _ in range(3)])
        wait_until(lambda: worker.triggers[Q].counters["in_progress"] == 2)
        proceed.set()
        wait_until(lambda: len(backend.settlements) == 3)
        assert (worker.triggers[Q].counters["in_progress"], worker.triggers[Q].counters["duplicate"]) == (2, 2)
    assert ran == ["ran"]
    assert verbs(backend) == [Verb.ACCEPT] * 3


@pytest.mark.rule("TR-67")
def test_copy_runs_as_next_attempt_after_original_is_released(
    backend: ScriptedBackend, history: DocumentHistory, with_manual_clock: WithManualClock
) -> None:
    """The entry is `retrying`, so the copy runs (TR-46). The redelivered original is then a Duplicate."""
    proceed = threading.Event()
    attempts: list[int] = []
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=2, on_error="redeliver")
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        assert proceed.wait(60)
        if delivery.attempt == 1:
            raise ValueError("not today")

    with worker:
        backend.deliver(Q, [copy_of("1"), copy_of("1")])
        wait_until(lambda: worker.triggers[Q].counters["in_progress"] == 1)
        proceed.set()
        wait_until(lambda: worker.triggers[Q].counters["duplicate"] == 1)
        wait_until(lambda: not backend.waiting(Q) and not backend.unsettled(Q))
    assert attempts == [1, 2]
    assert Counter(verbs(backend)) == {Verb.RETRY: 1, Verb.ACCEPT: 2}


@pytest.mark.rule("TR-67")
# Handler threads, or inline with the watchdog.
@pytest.mark.parametrize("settings", [{"concurrency": 2}, {"micro_batch": 2}], ids=str)
def test_pipeline_does_not_spin_when_deferred_message_is_due_and_handlers_are_busy(
    backend: ScriptedBackend,
    history: DocumentHistory,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    settings: dict[str, int],
) -> None:
    history.claim(Q, "1", source="uuid", token="other", lease=1.0)
    proceed = threading.Event()
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, **settings)  # type: ignore[arg-type]
    def book(body: str) -> None:
        assert proceed.wait(60)

    with worker:
        backend.deliver(Q, [copy_of("1"), copy_of("2"), copy_of("3"), copy_of("4")])
        pipeline = worker.triggers[Q].pipeline
        wait_until(lambda: worker.triggers[Q].counters["new"] == (2 if "concurrency" in settings else 1))
        clock.advance(2)
        wait_until(lambda: (pause := pipeline._time_until_due()) is not None and pause > 1)
        proceed.set()
        wait_until(lambda: worker.triggers[Q].counters["in_doubt"] == 1)


@pytest.mark.rule("RA-15")
def test_deferred_message_is_released_after_half_of_the_brokers_hold_limit(
    limited_backend: ScriptedBackend,
    history: DocumentHistory,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    events: list[Event],
) -> None:
    claim = history.claim(Q, "1", source="uuid", lease=1000.0)
    worker = with_manual_clock(Worker(limited_backend.url, history=history))

    @worker.trigger(Q, concurrency=2)
    def book(body: str) -> None: ...

    with worker:
        trigger = worker.triggers[Q]
        limited_backend.deliver(Q, copy_of("1"))
        for seen in (1, 2):
            wait_until(lambda seen=seen: trigger.counters["in_progress"] == seen)
            assert limited_backend.settlements == []
            advance_while_held(trigger, clock, 5.0)  # TR-35
        wait_until(lambda: len(limited_backend.settlements) == 1)
        wait_until(lambda: trigger.counters["in_progress"] == 3)  # the message was redelivered and deferred again
        assert [event.fields["released"] for event in named(events, "hold_limit")] == [1]
        advance_while_held(trigger, clock, 5.0)
        wait_until(lambda: trigger.counters["in_progress"] == 4)
        history.complete(Q, "1", source="uuid", token=claim.token)
        advance_while_held(trigger, clock, 5.0)
        wait_until(lambda: trigger.counters["duplicate"] == 1)
        wait_until(lambda: not limited_backend.unsettled(Q))
    assert verbs(limited_backend) == [Verb.RELEASE, Verb.RELEASE, Verb.ACCEPT]


@pytest.mark.rule("RA-15")
def test_time_in_the_buffer_counts_towards_the_hold_limit_and_messages_stay_in_order(
    limited_backend: ScriptedBackend,
    history: DocumentHistory,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    events: list[Event],
) -> None:
    claim = history.claim(Q, "2", source="uuid", lease=1000.0)
    first, proceed = threading.Event(), threading.Event()
    ran: list[tuple[str, int]] = []
    worker = with_manual_clock(Worker(limited_backend.url, history=history))

    @worker.trigger(Q, prefetch=10)
    def book(body: str, delivery: Delivery) -> None:
        ran.append((body, delivery.delivery_count))
        first.set()
        assert proceed.wait(60)

    with worker:
        trigger = worker.triggers[Q]
        limited_backend.deliver(Q, [copy_of("1", "a"), copy_of("2", "b"), copy_of("3", "c"), copy_of("4", "d")])
        assert first.wait(30)
        clock.advance(8.0)
        proceed.set()
        wait_until(lambda: trigger.counters["in_progress"] == 1 and limited_backend.settlements)
        advance_while_held(trigger, clock, 1.9)
        wait_until(lambda: trigger.pipeline._time_until_due() is not None)
        assert verbs(limited_backend) == [Verb.ACCEPT]
        advance_while_held(trigger, clock, 0.1)
        wait_until(lambda: trigger.counters["in_progress"] == 2)
        assert verbs(limited_backend)[1:] == [Verb.RELEASE] * 3  # the messages behind the deferred message are released with it
        assert ran == [("a", 1)]
        history.complete(Q, "2", source="uuid", token=claim.token)
        advance_while_held(trigger, clock, 5.0)
        wait_until(lambda: trigger.counters["completed"] == 3)
        wait_until(lambda: not limited_backend.unsettled(Q))
    assert ran == [("a", 1), ("c", 1), ("d", 1)]


@pytest.mark.rule("RA-15")
def test_handler_that_exceeds_the_hold_limit_completes_and_the_redelivery_is_a_duplicate(
    limited_backend: ScriptedBackend,
    history: DocumentHistory,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    events: list[Event],
) -> None:
    """The provider closes the receiver at its hold limit, as RabbitMQ does at its delivery timeout."""
    proceed = threading.Event()
    ran: list[int] = []
    worker = with_manual_clock(Worker(f"failover:({limited_backend.url})?initial_reconnect_delay=0.001", history=history))

    @worker.trigger(Q, concurrency=2)
    def book(delivery: Delivery) -> None:
        ran.append(delivery.delivery_count)
        assert proceed.wait(60)

    with worker:
        trigger = worker.triggers[Q]
        limited_backend.deliver(Q, copy_of("1"))
        wait_until(lambda: ran == [1])
        clock.advance(21.0)
        limited_backend.close_receivers()
        wait_until(lambda: len(limited_backend.waiting(Q)) == 1)

        def is_redelivered() -> bool:
            clock.advance(0.01)  # keep advancing, because the reconnect delay may start at any time
            return trigger.counters["in_progress"] == 1

        wait_until(is_redelivered)
        proceed.set()
        wait_until(lambda: trigger.counters["duplicate"] == 1)
        wait_until(lambda: not limited_backend.waiting(Q) and not limited_backend.unsettled(Q))
        assert trigger.counters["completed"] == 1
        assert limited_backend.stale_settlements == 1
    assert ran == [1]
    assert len(named(events, "stale_settlement")) == 1


@pytest.mark.rule("TR-67")
def test_suspended_trigger_releases_deferred_messages(
    backend: ScriptedBackend,
    history: DocumentHistory,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    switchable: Any,
) -> None:
    """Holding the copy would keep it from workers whose history is available. It is redelivered when this worker's history
    recovers.
    """
    claim = history.claim(Q, "1", source="uuid", lease=1000.0)
    switched = switchable(history)
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history=switched))

    @worker.trigger(Q, concurrency=2)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, copy_of("1"))
        wait_until(lambda: trigger.counters["in_progress"] == 1)
        switched.failing_command = Claim
        backend.deliver(Q, copy_of("2", "other"))
        wait_until(lambda: trigger.state == "suspended" and len(backend.waiting(Q)) == 2)
        assert backend.unsettled(Q) == []
        pause = trigger.pipeline._time_until_due()
        assert pause is not None
        assert pause > 0
        history.complete(Q, "1", source="uuid", token=claim.token)
        switched.failing_command = None
        clock.advance(1.0)
        wait_until(lambda: ran == ["other"] and trigger.counters["duplicate"] == 1)
        wait_until(lambda: not backend.unsettled(Q))
    assert Counter(verbs(backend)) == {Verb.RELEASE: 2, Verb.ACCEPT: 2}


@pytest.mark.rule("TR-67")
@pytest.mark.parametrize("action", ["stop", "disable"])
@pytest.mark.parametrize("settings", [{}, {"concurrency": 2}, {"transacted": True}], ids=str)
@pytest.mark.slow_except(2)
def test_stop_and_disable_release_deferred_messages(
    backend: ScriptedBackend, history: DocumentHistory, with_manual_clock: WithManualClock, action: str, settings: dict[str, Any]
) -> None:
    history.claim(Q, "1", source="uuid", lease=1000.0)
    worker = with_manual_clock(Worker(backend.url, history=history))
    worker.trigger(Q, **settings)(lambda: pytest.fail("it must not run"))
    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, copy_of("1"))
        wait_until(lambda: trigger.counters["in_progress"] == 1)
        assert len(backend.unsettled(Q)) == 1
        if action == "disable":
            assert trigger.disable() == 0
        else:
            report = worker.stop(5.0)
            assert (report.clean, report.triggers[0].released) == (True, 1)
        assert [content.body() for content in backend.waiting(Q)] == ["copy"]
    counts: list[int] = []
    second = Worker(backend.url)

    @second.trigger(Q)
    def book(delivery: Delivery) -> None:
        counts.append(delivery.delivery_count)

    with second:
        wait_until(lambda: counts == [1])  # no handler saw the message, so its delivery count did not rise


@pytest.mark.rule("TR-67")
def test_deferred_messages_fill_at_most_half_of_the_prefetch_window(
    backend: ScriptedBackend, history: DocumentHistory, with_manual_clock: WithManualClock, clock: ManualClock
) -> None:
    claims = [history.claim(Q, str(number), source="uuid", lease=1000.0) for number in range(4)]
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=2, prefetch=4)
    def book(body: str) -> None: ...

    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, [copy_of(str(number)) for number in range(4)])
        wait_until(lambda: len(backend.waiting(Q)) == 2 and len(backend.unsettled(Q)) == 2)
        assert len(trigger.pipeline._parts.deferred) == 2
        for number, claim in enumerate(claims):
            history.complete(Q, str(number), source="uuid", token=claim.token)
        assert trigger.counters["duplicate"] == 0
        clock.advance(5.0)
        wait_until(lambda: trigger.counters["duplicate"] == 4)
        wait_until(lambda: not backend.unsettled(Q))
