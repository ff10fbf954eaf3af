"""Tests that a trigger with several lanes appears as one trigger, with one state, one monitor and one event per change (TR-59,
TR-60).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from jmsclient import Message, Retry, TransientError, TriggerOptions, Worker
from jmsclient.events import Event
from jmsclient.history import open_history
from jmsclient.history.commands import Claim, Command, Reply
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock, ScriptedBackend
from tests.support.trigger.deferred import advance_while_held
from tests.support.waiting import wait_until

Q = "queue:///orders"
LANES = 3
WithManualClock = Callable[[Worker], Worker]


def state_changes(events: list[Event], *names: str) -> list[tuple[str, Any]]:
    return [(event.name, event.fields["reason"]) for event in events if event.name in names]


@pytest.mark.rule("TR-59")
def test_lanes_suspended_by_exhausted_retries_share_one_event_and_one_monitor(
    backend: ScriptedBackend, with_manual_clock: WithManualClock, clock: ManualClock, events: list[Event]
) -> None:
    ready = threading.Event()
    monitor_calls: list[int] = []
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history="memory:"))

    def monitor() -> bool:
        monitor_calls.append(1)
        return len(monitor_calls) == 3

    options = TriggerOptions(monitor_interval=10.0)

    @worker.trigger(Q, transacted=True, concurrency=LANES, on_retry_failure="suspend", monitor=monitor, options=options)
    def book(body: str) -> None:
        if not ready.is_set():
            raise TransientError("busy")
        ran.append(body)

    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, "1")
        wait_until(lambda: all(lane.pipeline.suspended for lane in trigger._lanes))
        assert (trigger.state, trigger.reason) == ("suspended", "retry_failure")
        assert state_changes(events, "suspended", "resumed") == [("suspended", "retry_failure")]
        ready.set()
        for number in (1, 2, 3):
            wait_until(lambda: any(due > clock.monotonic() for due in trigger.pipeline._parts.monitor.deadlines()))
            clock.advance(10.0)
            wait_until(lambda number=number: len(monitor_calls) == number)
        wait_until(lambda: ran == ["1"])
        wait_until(lambda: trigger.state == "enabled")  # each lane resumes on its own thread
    assert len(monitor_calls) == 3
    assert state_changes(events, "suspended", "resumed") == [("suspended", "retry_failure"), ("resumed", "retry_failure")]


@pytest.mark.rule("TR-59")
def test_suspend_and_resume_emit_one_event_each(backend: ScriptedBackend, events: list[Event]) -> None:
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, transacted=True, concurrency=LANES)(lambda: None)
    with worker:
        trigger = worker.triggers[Q]
        for _ in range(3):
            trigger.suspend("operator")
            wait_until(lambda: all(lane.pipeline.suspended for lane in trigger._lanes))
            trigger.resume("operator")
            wait_until(lambda: not any(lane.pipeline.suspended for lane in trigger._lanes))
    assert state_changes(events, "suspended", "resumed") == [("suspended", "application"), ("resumed", "application")] * 3


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize(("policy", "names"), [("suspend", ("suspended", "resumed")), ("run", ("history_outage", "history_back"))])
def test_history_outage_is_reported_once_for_all_lanes(
    backend: ScriptedBackend,
    with_manual_clock: WithManualClock,
    clock: ManualClock,
    events: list[Event],
    switchable: Any,
    policy: Any,
    names: tuple[str, str],
) -> None:
    """The outage begins when the first lane detects it, and ends when the last lane reaches the history again."""
    history = switchable(open_history("memory:"))
    worker = with_manual_clock(Worker(backend.url, history=history))
    all_busy = threading.Barrier(LANES)

    @worker.trigger(Q, transacted=True, concurrency=LANES, prefetch=1, history_unavailable=policy)
    def book(body: str) -> None:
        all_busy.wait(60)

    with worker:
        trigger = worker.triggers[Q]
        history.failing_command = Claim
        for number in range(LANES):  # one message per lane, because a suspended lane fetches nothing
            backend.deliver(Q, str(number))
            wait_until(lambda number=number: trigger.counters["store_errors"] >= number + 1 or policy == "run")
        wait_until(lambda: policy == "suspend" or trigger.counters["completed"] == LANES)
        affected_lanes = [lane for lane in trigger._lanes if lane.pipeline._parts.history.deadlines()]
        assert len(affected_lanes) >= 2
        assert (trigger.state == "suspended") is (policy == "suspend")
        history.failing_command = None
        wait_until(lambda: clock.waiters >= len(affected_lanes))
        clock.advance(1.0)
        wait_until(lambda: trigger.counters["completed"] == LANES)
        wait_until(lambda: not any(lane.pipeline._parts.history.deadlines() for lane in trigger._lanes))
        wait_until(lambda: trigger.state == "enabled")  # each lane resumes on its own thread
    assert [event.name for event in events if event.name in names] == list(names)


@pytest.mark.rule("TR-59")
def test_trigger_is_suspended_if_any_lane_is_suspended(backend: ScriptedBackend, events: list[Event]) -> None:
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q, transacted=True, concurrency=LANES)(lambda: None)
    with worker:
        trigger = worker.triggers[Q]
        last = trigger._lanes[-1].pipeline
        last.suspend("operator")
        wait_until(lambda: last.suspended)
        assert (trigger.state, trigger.running, trigger.reason) == ("suspended", False, "application")
        trigger.disable()
        trigger.enable()
        assert (trigger.state, trigger.running) == ("enabled", True)
    assert [event.name for event in events].count("suspended") == 1


@pytest.mark.rule("TR-67")
def test_deferred_copy_does_not_delay_concurrent_transacted_trigger(
    backend: ScriptedBackend, with_manual_clock: WithManualClock
) -> None:
    """A message that waits for a retry does not delay other messages either (TR-57). Each lane has one handler, but the trigger is
    not serial.
    """
    history = open_history("memory:")
    history.claim(Q, "held", source="uuid", lease=1000.0)
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, transacted=True, concurrency=LANES, retry=Retry(1, first=600.0, factor=1))
    def book(body: str) -> None:
        if body == "fails":
            raise TransientError("busy")
        ran.append(body)

    names = ["held", "fails", *map(str, range(20))]
    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, [Message(name, properties={"uuid": name}) for name in names])
        wait_until(lambda: len(ran) == 20)  # without advancing the clock
        assert (trigger.counters["in_progress"], trigger.counters["retrying"]) == (1, 1)
        assert len(backend.unsettled(Q)) == 2
    history.close()


@pytest.mark.rule("TR-67")
def test_copy_in_other_lane_is_decided_when_original_finishes(backend: ScriptedBackend, with_manual_clock: WithManualClock) -> None:
    proceed = threading.Event()
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history="memory:"))

    @worker.trigger(Q, transacted=True, concurrency=LANES, prefetch=1)
    def book(body: str) -> None:
        ran.append(body)
        assert proceed.wait(60)

    with worker:
        trigger = worker.triggers[Q]
        backend.deliver(Q, [Message("first", properties={"uuid": "1"}) for _ in range(LANES)])
        wait_until(lambda: trigger.counters["in_progress"] == LANES - 1)
        proceed.set()
        wait_until(lambda: trigger.counters["duplicate"] == LANES - 1)  # without advancing the clock
        wait_until(lambda: not backend.unsettled(Q))
    assert ran == ["first"]


class StaleReplyHistory(MemoryHistory):
    """A history that calls `before_reply` before it returns an in-progress reply, so that the reply can become stale."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.before_reply: Callable[[], None] = lambda: None

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        replies = super().exchange(commands)
        late = any(reply.entry is not None and reply.entry.lease_alive and not reply.done for reply in replies)
        if late:
            self.before_reply()
        return replies


@pytest.mark.rule("TR-67")
@pytest.mark.parametrize("kind", ["transacted", "join"])
def test_copy_is_rechecked_at_once_if_the_original_finishes_before_the_historys_reply_is_read(
    backend: ScriptedBackend, with_manual_clock: WithManualClock, clock: ManualClock, kind: str
) -> None:
    """The history reports the original as running, but the original finishes in another lane before that reply is read. No later
    completion will wake the copy.
    """
    history = StaleReplyHistory(clock=clock)
    proceed = threading.Event()
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url, history=history))

    def book(body: str) -> None:
        ran.append(body)
        assert proceed.wait(60)

    if kind == "transacted":
        worker.trigger(Q, name="t", transacted=True, concurrency=2, prefetch=1)(book)
    else:
        worker.join([Q, "queue:///others"], "or", "activation", name="t", concurrency=2)(book)
    queues = [Q, Q if kind == "transacted" else "queue:///others"]
    with worker:
        trigger = worker.triggers["t"]

        def finish_original() -> None:
            proceed.set()
            wait_until(lambda: trigger.counters["completed"] == 1)
            wait_until(lambda: not any(lane.pipeline._parts.in_flight.running for lane in trigger._lanes))

        history.before_reply = finish_original
        backend.deliver(queues[0], Message("first", properties={"uuid": "1"}))
        wait_until(lambda: ran)
        backend.deliver(queues[1], Message("first", properties={"uuid": "1"}))
        wait_until(lambda: trigger.counters["duplicate"] == 1)  # without advancing the clock
        wait_until(lambda: not any(backend.unsettled(queue) for queue in queues))
        assert trigger.counters["in_progress"] == 1
    assert ran == ["first"]


@pytest.mark.rule("TR-67")
def test_message_claimed_by_the_same_trigger_is_rechecked_once_and_then_deferred(
    backend: ScriptedBackend, with_manual_clock: WithManualClock, clock: ManualClock
) -> None:
    """An entry with this trigger's own token is checked once more, in case its run has just ended, but not in a loop."""
    ran: list[str] = []
    history = MemoryHistory(clock=clock)
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger(Q, concurrency=2, lease=7.0)
    def book(body: str) -> None:
        ran.append(body)

    with worker:
        trigger = worker.triggers[Q]
        history.claim(Q, "1", source="uuid", lease=7.0, token=trigger.pipeline._parts.in_flight.duplicate_waiters.new_token())
        backend.deliver(Q, Message("first", properties={"uuid": "1"}))
        wait_until(lambda: trigger.counters["in_progress"] == 2)
        backend.deliver(Q, [Message("other", properties={"uuid": str(number)}) for number in range(2, 6)])
        wait_until(lambda: trigger.counters["completed"] == 4)
        wait_until(lambda: len(trigger.pipeline._parts.deferred) == 1)
        assert trigger.counters["in_progress"] == 2
        advance_while_held(trigger, clock, 5.0)
        wait_until(lambda: trigger.counters["in_progress"] == 3)
        advance_while_held(trigger, clock, 2.0)
        wait_until(lambda: trigger.counters["in_doubt"] == 1)
    assert ran == ["other"] * 4
