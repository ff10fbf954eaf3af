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
from tests.support.waiting import wait_until

Q = "queue:///orders"
AHEAD = f"{Q}?readAheadAllowed=YES"
TEXTS = ["1", "2", "3", "4", "5"]
When = Callable[[Callable[[], Any], Callable[[], Any]], None]


class Busy:
    """A worker that has taken five messages and is blocked in its first call.

    Once `proceed` is set, each call advances the manual clock by `seconds`.
    """

    def __init__(
        self,
        backend: ScriptedBackend,
        clock: ManualClock,
        by_hand: Callable[[Worker], Worker],
        *,
        seconds: float = 0.0,
        concurrency: int = 1,
        **settings: Any,
    ) -> None:
        self.ran: list[str] = []
        self.started, self.go = threading.Event(), threading.Event()
        self.worker = by_hand(Worker(backend.url, **settings))

        @self.worker.trigger(AHEAD, name="t", concurrency=concurrency)
        def book(body: str) -> None:
            self.started.set()
            assert self.go.wait(60)
            self.ran.append(body)
            clock.advance(seconds)

        self.worker.start()
        self.ids = backend.deliver(Q, TEXTS, persistent=False)
        assert self.started.wait(30)
        self.pipeline = self.worker.triggers["t"].pipeline
        wait_until(lambda: self.pipeline._parts.intake.counters.taken == 5)


@pytest.fixture
def busy(backend: ScriptedBackend, clock: ManualClock, by_hand: Any) -> Callable[..., Busy]:
    return lambda **settings: Busy(backend, clock, by_hand, **settings)


def named(events: list[Event], name: str) -> list[Event]:
    return [event for event in events if event.name == name]


def ids_of(events: list[Event]) -> list[str]:
    return [message_id for event in named(events, "discarded") for message_id in event.fields["message_ids"]]


@pytest.mark.parametrize("concurrency", [1, 2])
def test_stop_with_default_grace_runs_all_taken_messages(
    busy: Callable[..., Busy], when: When, events: list[Event], concurrency: int
) -> None:
    """The stop has no time limit, and the worker reports how many taken messages remain."""
    one = busy(seconds=40.0, concurrency=concurrency)
    when(lambda: named(events, "taken_left"), one.go.set)
    report = one.worker.stop()
    assert sorted(one.ran) == TEXTS
    assert (report.clean, ids_of(events)) == (True, [])
    (told,) = named(events, "taken_left")
    assert told.fields["count"] == 5 - concurrency
    assert "a second signal, or request_stop(0), drops them" in told.text


def test_explicit_grace_period_discards_and_reports_remaining_messages(
    busy: Callable[..., Busy], when: When, events: list[Event]
) -> None:
    """No handler starts after the grace period, because it would be interrupted before it finishes."""
    one = busy(seconds=20.0, grace=30.0)
    when(lambda: named(events, "taken_left"), one.go.set)
    report = one.worker.stop()
    assert one.ran == ["1", "2"]
    # The grace period may expire just before or just after the second call returns.
    assert sorted(ids_of(events)) == one.ids[2 - report.triggers[0].unfinished :]
    assert (report.clean, report.triggers[0].discarded) == (False, 3)
    assert "any left after 30 s are dropped" in named(events, "taken_left")[0].text


def test_second_stop_request_discards_taken_messages_and_reports_ids(
    busy: Callable[..., Busy], when: When, events: list[Event]
) -> None:
    one = busy()
    one.worker.request_stop()
    when(lambda: named(events, "taken_left"), lambda: one.worker.request_stop(0.0))
    report = one.worker.stop()
    assert one.ran == []
    assert sorted(ids_of(events)) == one.ids
    assert {event.fields["destination"] for event in named(events, "discarded")} == {Q}
    assert not report.clean
    one.go.set()


def test_keyboard_interrupt_during_stop_closes_worker(
    busy: Callable[..., Busy], monkeypatch: pytest.MonkeyPatch, events: list[Event]
) -> None:
    """This happens on a second Ctrl-C in a program that called `run`."""
    one = busy()
    trigger = one.worker.triggers["t"]
    join = trigger.join

    def struck() -> Any:
        monkeypatch.setattr(trigger, "join", join)
        raise KeyboardInterrupt

    monkeypatch.setattr(trigger, "join", struck)
    with pytest.raises(KeyboardInterrupt):
        one.worker.stop()
    assert (one.worker.triggers, current_run(one.worker).transport) == ({}, None)
    assert sorted(ids_of(events)) == one.ids
    one.go.set()


@pytest.mark.rule("TR-57")
def test_stop_waits_for_retries_of_taken_message(
    backend: ScriptedBackend, clock: ManualClock, by_hand: Any, events: list[Event], when: When
) -> None:
    """A stop releases a kept message that waits for a retry. A taken message cannot be released and would be lost."""
    ran: list[str] = []
    worker = by_hand(Worker(backend.url))

    @worker.trigger(AHEAD, name="t", retry=Retry(2, first=10.0, factor=1))
    def book(body: str) -> None:
        ran.append(body)
        if len(ran) < 3:
            raise TransientError("busy")

    worker.start()
    backend.deliver(Q, "tea", persistent=False)
    wait_until(lambda: len(ran) == 1)
    wait_until(lambda: worker.triggers["t"].pipeline._parts.policy_runner.deadlines())
    passing = threading.Event()

    def pass_time() -> None:
        while len(ran) < 3 and not passing.wait(0.005):  # stop advancing after the last attempt, so that closing does not time out
            clock.advance(5.0)

    threading.Thread(target=pass_time, daemon=True).start()
    try:
        report = worker.stop()
    finally:
        passing.set()
    assert (ran, report.clean) == (["tea"] * 3, True)
    assert named(events, "taken_message_gone") == []
