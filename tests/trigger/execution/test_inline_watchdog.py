"""Tests serial handlers that run on the pipeline thread, and the watchdog that renews their leases and reacts to a stop (TR-40,
TR-61).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import Worker
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.history import State, open_history
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.trigger.execution.watchdog import InlineWatchdog
from tests.support.waiting import TIMEOUT, wait_until

Q = "queue:///orders"


def test_serial_handler_runs_inline_unless_trigger_has_resolver(backend: ScriptedBackend) -> None:
    before = set(threading.enumerate())
    names: list[str] = []
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q)
    def book(body: str) -> None:
        names.append(threading.current_thread().name)

    @worker.trigger("queue:///other", resolver=lambda request: None)
    def other(body: str) -> None:
        names.append(threading.current_thread().name)

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: len(names) == 1)
        backend.deliver("queue:///other", "b")
        wait_until(lambda: len(names) == 2)
    assert names == [f"jmsclient-{Q}-pipeline", "jmsclient-queue:///other-handler-1"]
    assert not [thread for thread in set(threading.enumerate()) - before if thread.name.endswith("watchdog")]


def test_stop_abandons_hung_inline_handler_after_grace_period(
    backend: ScriptedBackend,
) -> None:
    history = open_history("memory:")
    started, proceed, ended = threading.Event(), threading.Event(), threading.Event()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, prefetch=5)
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)
        ended.set()

    worker.start()
    backend.deliver(Q, ["1", "2", "3"])
    wait_until(lambda: started.is_set() and len(backend.unsettled(Q)) == 3)
    pipeline = worker.triggers[Q].pipeline
    started_at = time.monotonic()
    report = worker.stop(0.3)
    assert time.monotonic() - started_at < TIMEOUT
    assert not ended.is_set()
    (trigger_report,) = report.triggers
    assert (trigger_report.released, trigger_report.unfinished, report.clean) == (2, 1, False)
    assert [content.body() for content in backend.waiting(Q)] == ["1", "2", "3"]
    before = list(backend.settlements)
    proceed.set()
    assert ended.wait(30)
    pipeline._thread.join(10)
    assert not pipeline._thread.is_alive()
    assert backend.settlements == before
    assert history.statistics() == {"processing": 1}


def test_stop_request_releases_buffered_messages_while_handler_runs(backend: ScriptedBackend) -> None:
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, prefetch=5)
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)

    with worker:
        backend.deliver(Q, ["1", "2", "3"])
        wait_until(lambda: len(backend.unsettled(Q)) == 3)
        assert started.wait(30)
        worker.request_stop(20.0)
        wait_until(lambda: [content.body() for content in backend.waiting(Q)] == ["2", "3"])  # while the handler runs
        proceed.set()
    assert [settlement.outcome.verb for settlement in backend.settlements] == [Verb.RELEASE, Verb.RELEASE, Verb.ACCEPT]


@pytest.mark.rule("TR-40")
def test_watchdog_renews_lease_of_inline_handler(
    backend: ScriptedBackend, with_manual_clock: Callable[[Worker], Worker], lease_history: Any
) -> None:
    started, proceed = threading.Event(), threading.Event()
    worker = with_manual_clock(Worker(backend.url, history=lease_history))

    @worker.trigger(Q, lease=30.0)
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)

    with worker:
        (id_,) = backend.deliver(Q, "1")
        assert started.wait(30)  # the trigger is now tracking the lease
        lease_history.advance_past_lease(30.0)
        assert lease_history.lookup(Q, id_).lease_alive
        proceed.set()
        wait_until(lambda: lease_history.lookup(Q, id_).state is State.COMPLETED)


def test_watchdog_polls_when_it_is_woken_and_when_a_deadline_passes() -> None:
    poll_times: list[float] = []
    enough = threading.Event()

    def poll() -> float | None:
        poll_times.append(time.monotonic())
        if len(poll_times) == 4:
            enough.set()
        return 0.02 if len(poll_times) < 3 else None

    watchdog = InlineWatchdog("test", SYSTEM_CLOCK)
    watchdog.add(poll, 60.0)
    watchdog.wake()
    assert enough.wait(30)
    watchdog.remove(poll)
    watchdog.stop()
    assert not [thread for thread in threading.enumerate() if thread.name == "jmsclient-test-watchdog"]
