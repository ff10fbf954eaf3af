"""Tests stopping a worker that has read ahead. The provider no longer has the taken messages, so each is run or reported as
discarded (RA-16, TR-57).
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import Retry, TransientError, Worker
from jmsclient.events import Event
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.worker.worker import current_run
from tests.support.recorded import named
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("fixed_read_ahead")
Q = "queue:///orders"
READ_AHEAD_QUEUE = f"{Q}?readAheadAllowed=YES"
TEXTS = ["1", "2", "3", "4", "5"]
CallWhen = Callable[[Callable[[], Any], Callable[[], Any]], None]


class BusyWorker:
    """A worker that has taken five messages and is blocked in its first call.

    Once `proceed` is set, each call advances the manual clock by `seconds`.
    """

    def __init__(
        self,
        backend: ScriptedBackend,
        clock: ManualClock,
        with_manual_clock: Callable[[Worker], Worker],
        *,
        seconds: float = 0.0,
        concurrency: int = 1,
        **settings: Any,
    ) -> None:
        self.ran: list[str] = []
        self.started, self.proceed = threading.Event(), threading.Event()
        self.worker = with_manual_clock(Worker(backend.url, **settings))

        @self.worker.trigger(READ_AHEAD_QUEUE, name="t", concurrency=concurrency)
        def book(body: str) -> None:
            self.started.set()
            assert self.proceed.wait(60)
            self.ran.append(body)
            clock.advance(seconds)

        self.worker.start()
        self.ids = backend.deliver(Q, TEXTS, persistent=False)
        assert self.started.wait(30)
        self.pipeline = self.worker.triggers["t"].pipeline
        wait_until(lambda: self.pipeline._parts.intake.counters.taken == 5)


@pytest.fixture
def start_busy_worker(backend: ScriptedBackend, clock: ManualClock, with_manual_clock: Any) -> Callable[..., BusyWorker]:
    return lambda **settings: BusyWorker(backend, clock, with_manual_clock, **settings)


def discarded_ids(events: list[Event]) -> list[str]:
    return [message_id for event in named(events, "discarded") for message_id in event.fields["message_ids"]]


@pytest.mark.parametrize("concurrency", [1, 2])
def test_stop_with_default_grace_runs_all_taken_messages(
    start_busy_worker: Callable[..., BusyWorker], call_when: CallWhen, events: list[Event], concurrency: int
) -> None:
    """The stop has no time limit, and the worker reports how many taken messages remain."""
    busy = start_busy_worker(seconds=40.0, concurrency=concurrency)
    call_when(lambda: named(events, "taken_left"), busy.proceed.set)
    report = busy.worker.stop()
    assert sorted(busy.ran) == TEXTS
    assert (report.clean, discarded_ids(events)) == (True, [])
    (event,) = named(events, "taken_left")
    assert event.fields["count"] == 5 - concurrency
    assert "a second signal, or request_stop(0), drops them" in event.text


def test_explicit_grace_period_discards_and_reports_remaining_messages(
    start_busy_worker: Callable[..., BusyWorker], call_when: CallWhen, events: list[Event]
) -> None:
    """No handler starts after the grace period, because it would be interrupted before it finishes."""
    busy = start_busy_worker(seconds=20.0, grace=30.0)
    call_when(lambda: named(events, "taken_left"), busy.proceed.set)
    report = busy.worker.stop()
    assert busy.ran == ["1", "2"]
    # The grace period may expire just before or just after the second call returns.
    assert sorted(discarded_ids(events)) == busy.ids[2 - report.triggers[0].unfinished :]
    assert (report.clean, report.triggers[0].discarded) == (False, 3)
    assert "any left after 30 s are dropped" in named(events, "taken_left")[0].text


def test_second_stop_request_discards_taken_messages_and_reports_ids(
    start_busy_worker: Callable[..., BusyWorker], call_when: CallWhen, events: list[Event]
) -> None:
    busy = start_busy_worker()
    busy.worker.request_stop()
    call_when(lambda: named(events, "taken_left"), lambda: busy.worker.request_stop(0.0))
    report = busy.worker.stop()
    assert busy.ran == []
    assert sorted(discarded_ids(events)) == busy.ids
    assert {event.fields["destination"] for event in named(events, "discarded")} == {Q}
    assert not report.clean
    busy.proceed.set()


def test_keyboard_interrupt_during_stop_closes_worker(
    start_busy_worker: Callable[..., BusyWorker], monkeypatch: pytest.MonkeyPatch, events: list[Event]
) -> None:
    """This happens on a second Ctrl-C in a program that called `run`."""
    busy = start_busy_worker()
    trigger = busy.worker.triggers["t"]
    join = trigger.join

    def interrupt() -> Any:
        monkeypatch.setattr(trigger, "join", join)
        raise KeyboardInterrupt

    monkeypatch.setattr(trigger, "join", interrupt)
    with pytest.raises(KeyboardInterrupt):
        busy.worker.stop()
    assert (busy.worker.triggers, current_run(busy.worker).transport) == ({}, None)
    assert sorted(discarded_ids(events)) == busy.ids
    busy.proceed.set()


@pytest.mark.rule("TR-57")
def test_stop_waits_for_retries_of_taken_message(
    backend: ScriptedBackend, clock: ManualClock, with_manual_clock: Any, events: list[Event]
) -> None:
    """A stop releases a kept message that waits for a retry. A taken message cannot be released and would be lost."""
    ran: list[str] = []
    worker = with_manual_clock(Worker(backend.url))

    @worker.trigger(READ_AHEAD_QUEUE, name="t", retry=Retry(2, first=10.0, factor=1))
    def book(body: str) -> None:
        ran.append(body)
        if len(ran) < 3:
            raise TransientError("busy")

    worker.start()
    backend.deliver(Q, "tea", persistent=False)
    parts = worker.triggers["t"].pipeline._parts
    waits = parts.policy_runner._waits
    wait_until(lambda: waits)
    worker.request_stop()
    for _ in range(2):
        # Advance only as far as the retry, because any further time could count against the timeout of the close.
        [due] = wait_until(lambda: [due for due, _ in waits.copy().values() if due > clock.monotonic()])
        clock.advance(due - clock.monotonic())
        parts.waker.wake()  # a wait that began just after the advance would never time out
    report = worker.stop()
    assert (ran, report.clean) == (["tea"] * 3, True)
    assert named(events, "taken_message_gone") == []
