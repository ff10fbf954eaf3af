"""Tests the trigger states enabled, suspended and disabled, their events, and the trigger's counters (TR-59, TR-61, TR-65)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, IllegalStateError, Message, TriggerOptions, Worker
from jmsclient.events import Event
from jmsclient.history import State, open_history
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.waiting import wait_until

Q = "queue:///orders"
CallWhen = Callable[[Callable[[], Any], Callable[[], Any]], None]


def changes(events: list[Event]) -> list[tuple[str, str, str]]:
    names = ("suspended", "resumed", "disabled", "enabled")
    return [(event.name, event.fields["reason"], event.fields["actor"]) for event in events if event.name in names]


@pytest.mark.rule("TR-59")
def test_suspended_trigger_stops_fetching_and_runs_buffered_messages(
    backend: ScriptedBackend, call_when: CallWhen, events: list[Event]
) -> None:
    ran: list[str] = []
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, prefetch=10)
    def book(body: str) -> None:
        ran.append(body)
        started.set()
        assert proceed.wait(60)

    with worker:
        trigger = worker.triggers[Q]
        assert (trigger.state, trigger.running, trigger.reason) == ("enabled", True, None)
        backend.deliver(Q, ["1", "2", "3"])
        assert started.wait(30)
        wait_until(lambda: len(backend.unsettled(Q)) == 3)
        trigger.suspend("ada")
        wait_until(lambda: trigger.state == "suspended")
        assert (trigger.running, trigger.reason) == (False, "application")
        wait_until(lambda: backend.demand(Q) == 0)
        backend.deliver(Q, ["4"])
        proceed.set()
        wait_until(lambda: ran == ["1", "2", "3"])
        wait_until(lambda: len(backend.settlements) == 3)
        assert [content.body() for content in backend.waiting(Q)] == ["4"]
        trigger.suspend("again")  # a second suspend has no effect
        trigger.resume("bob")
        wait_until(lambda: ran == ["1", "2", "3", "4"])
        assert trigger.running
    assert changes(events) == [("suspended", "application", "ada"), ("resumed", "application", "bob")]


@pytest.mark.rule("TR-61")
def test_disable_waits_for_handler_and_closes_receiver(backend: ScriptedBackend, call_when: CallWhen, events: list[Event]) -> None:
    ran: list[str] = []
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, prefetch=10)
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)
        ran.append(body)

    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, ["1", "2"])
        assert started.wait(30)
        call_when(lambda: [content.body() for content in backend.waiting(Q)] == ["2"], proceed.set)
        assert trigger.disable() == 0
        assert trigger.disable() == 0
        assert (ran, trigger.state, trigger.running, trigger.reason) == (["1"], "disabled", False, "disabled")
        assert [settlement.outcome.verb for settlement in backend.settlements] == [Verb.RELEASE, Verb.ACCEPT]
        assert [content.body() for content in backend.waiting(Q)] == ["2"]
        trigger.enable()
        wait_until(lambda: ran == ["1", "2"])
        wait_until(lambda: trigger.counters["completed"] == 2)  # the counters are kept across a disable
        trigger.enable()
    assert changes(events) == [("disabled", "disabled", "application"), ("enabled", "enabled", "application")]
    with pytest.raises(IllegalStateError):
        trigger.enable()


@pytest.mark.rule("TR-61")
@pytest.mark.parametrize("durable", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_handler_still_running_after_a_disable_completes_and_the_redelivery_is_a_duplicate(
    backend: ScriptedBackend,
    events: list[Event],
    with_manual_clock: Callable[[Worker], Worker],
    lease_history: Any,
    clock: ManualClock,
    durable: bool,
    tmp_path: Path,
) -> None:
    """SQLite leases expire on the system clock, so the durable case waits in real time."""
    ran: list[int] = []
    started, proceed = threading.Event(), threading.Event()
    history = open_history(f"sqlite:{tmp_path / 'history.db'}") if durable else lease_history
    worker = Worker(backend.url, history=history) if durable else with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, lease=2.0, concurrency=2)
    def book(delivery: Delivery) -> None:
        ran.append(delivery.delivery_count)
        started.set()
        assert proceed.wait(60)

    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, [Message("slow", properties={"uuid": "1"})])
        assert started.wait(30)
        assert trigger.disable(grace=0.0) == 1
        assert len(backend.waiting(Q)) == 1
        trigger.enable()
        wait_until(lambda: trigger.counters["in_progress"] >= 1)
        threading.Event().wait(2.5) if durable else lease_history.advance_past_lease(2.0)  # the lease is renewed during this time
        proceed.set()
        wait_until(lambda: trigger.counters["completed"] == 1)  # otherwise the advancing clock could end the lease first
        # Advance the clock until the copy is checked again.
        wait_until(lambda: clock.advance(1.0) or trigger.counters["duplicate"] == 1)
        wait_until(lambda: backend.waiting(Q) == backend.unsettled(Q) == [])
        assert trigger.counters["completed"] == 1
    assert ran == [1]
    assert [event.name for event in events].count("stale_acknowledge") == 1
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert entry.state is State.COMPLETED
    history.close()


@pytest.mark.rule("TR-61")
def test_stop_reports_handler_still_running_after_disable(backend: ScriptedBackend) -> None:
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q)
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)

    worker.start()
    backend.deliver(Q, "1")
    assert started.wait(30)
    assert worker.triggers[Q].disable(grace=0.0) == 1
    report = worker.stop(0.05)
    proceed.set()
    assert (report.triggers[0].unfinished, report.clean) == (1, False)


@pytest.mark.rule("TR-61")
def test_handler_can_disable_its_own_trigger(backend: ScriptedBackend) -> None:
    results: list[int] = []
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, prefetch=5)
    def book(body: str) -> None:
        results.append(worker.triggers[Q].disable(grace=0.05))

    with worker:
        backend.deliver(Q, ["1", "2"])
        wait_until(lambda: results == [1])
        wait_until(lambda: [content.body() for content in backend.waiting(Q)] == ["1", "2"])


@pytest.mark.rule("TR-65")
def test_reset_counters_returns_old_values_and_loses_no_count(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, resolver=lambda request: None)(lambda: None)
    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, [str(number) for number in range(20)])
        seen = 0.0
        while seen < 20:
            seen += trigger.reset_counters()["new"]
        wait_until(lambda: len(backend.settlements) == 20)
        assert seen == 20
        assert trigger.counters["new"] == 0
        assert trigger.pipeline.counters.new == 20
        named = set(trigger.counters)
    rule = {"new", "duplicate", "in_doubt", "in_progress", "abandoned", "retrying", "lease_lost", "id_reused", "no_id", "parked"}
    rule |= {"resolver_calls", "resolver_errors", "resolver_time", "store_errors", "store_time", "sweeper_removed"}
    assert named >= rule


@pytest.mark.rule("TR-65")
def test_counters_report_the_time_spent_in_the_history_and_the_expired_entries_removed(backend: ScriptedBackend) -> None:
    history = open_history("memory:")
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, lease=0.05, history_ttl=0.1, resolver=lambda request: threading.Event().wait(0.05))
    def book(body: str) -> None: ...

    history.claim(Q, "1", lease=0.0)
    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, [str(number) for number in range(5)])
        wait_until(lambda: trigger.counters["sweeper_removed"] >= 5)
        assert trigger.counters["store_time"] > 0
        assert trigger.reset_counters()["sweeper_removed"] >= 5
        assert trigger.counters["sweeper_removed"] == 0


@pytest.mark.rule("TR-56")
def test_hung_resolver_does_not_block_disable_or_stop(backend: ScriptedBackend) -> None:
    """The resolver has timed out, and its message has already been decided."""
    proceed = threading.Event()
    history = open_history("memory:")
    history.claim(Q, "1", source="uuid", lease=0.0)
    worker = Worker(backend.url, history=history)
    options = TriggerOptions(resolver_timeout=0.05)

    @worker.trigger(Q, resolver=lambda request: proceed.wait(60), in_doubt="acknowledge", options=options, concurrency=2)
    def book(body: str) -> None: ...

    try:
        worker.start()
        trigger = worker.triggers[Q]
        backend.deliver(Q, Message("tea", properties={"uuid": "1"}))
        wait_until(lambda: trigger.counters["resolver_errors"] == 1)
        wait_until(lambda: backend.settlements)
        started_at = time.monotonic()
        trigger.disable(0.1)
        assert worker.stop(0.1).clean
        assert time.monotonic() - started_at < 30  # the resolver would block for 60 seconds
    finally:
        proceed.set()


@pytest.mark.rule("TR-61")
@pytest.mark.parametrize("fails", [False, True], ids=["hangs", "fails"])
def test_message_returned_by_disable_does_not_count_as_read_ahead(
    backend: ScriptedBackend, events: list[Event], monkeypatch: pytest.MonkeyPatch, fails: bool
) -> None:
    """The broker has the message again, so the trigger must not report it as lost or discarded."""
    monkeypatch.setattr("jmsclient.worker.run.DEFAULT_GRACE", 0.05)
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, on_error="redeliver")
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)
        raise ValueError(body)

    worker.start()
    backend.deliver(Q, "1")
    assert started.wait(30)
    running = worker.triggers[Q].pipeline._parts.in_flight.running
    assert worker.triggers[Q].disable(grace=0.0) == 1
    (item,) = running.values()
    item.arrival.settled = True  # as the AMQP backend does when the session closes
    if fails:
        proceed.set()
        wait_until(lambda: not running)
    report = worker.stop()
    proceed.set()
    assert report.triggers[0].unfinished == (0 if fails else 1)
    assert not {event.name for event in events} & {"discarded", "taken_message_gone"}
