"""Tests `run_with_signals` with signals that arrive in rare race windows."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from jmsclient import StopReport, Worker
from jmsclient.events import Event, subscribe
from jmsclient.testing import ScriptedBackend
from jmsclient.worker.run import WorkerRun
from jmsclient.worker.shutdown import INTERRUPTED, run_with_signals

Q = "queue:///orders"


@pytest.fixture
def started() -> Iterator[list[Event]]:
    events: list[Event] = []
    unsubscribe = subscribe(lambda event: events.append(event) if event.name == "started" else None)
    yield events
    unsubscribe()


@pytest.fixture
def worker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    """Yield a worker that stops after five seconds, so that a lost signal cannot hang the test."""
    monkeypatch.setattr("jmsclient.worker.signal_handlers.SIGNAL_ECHO", 0.0)
    with ScriptedBackend() as backend:
        worker = Worker(backend.url)
        worker.trigger(Q, in_doubt="acknowledge", on_error="acknowledge")(lambda: None)
        wait = worker.wait
        monkeypatch.setattr(worker, "wait", lambda: wait(5.0))
        yield worker


def with_signals(call: Callable[..., Any], times: int) -> Callable[..., Any]:
    """Return a wrapper that raises SIGTERM `times` times and then calls `call`."""

    def with_signals(*arguments: Any) -> Any:
        for _ in range(times):
            signal.raise_signal(signal.SIGTERM)
        return call(*arguments)

    return with_signals


@pytest.mark.parametrize(("times", "code"), [(1, 0), (2, INTERRUPTED)])
def test_signal_before_startup_stops_the_worker(
    worker: Worker, started: list[Event], monkeypatch: pytest.MonkeyPatch, times: int, code: int
) -> None:
    monkeypatch.setattr(worker, "_discard_inherited_run", with_signals(worker._discard_inherited_run, times))
    assert run_with_signals(worker) == code
    assert started == []


def test_signal_while_creating_the_run_stops_the_worker(
    worker: Worker, started: list[Event], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.worker.worker.WorkerRun", with_signals(WorkerRun, 1))
    assert run_with_signals(worker) == 0
    assert started == []


def test_signalled_worker_can_run_again(worker: Worker, started: list[Event], monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patched:
        patched.setattr(worker, "_discard_inherited_run", with_signals(worker._discard_inherited_run, 1))
        assert run_with_signals(worker) == 0
    monkeypatch.setattr(worker, "wait", lambda: None)
    assert run_with_signals(worker) == 0
    assert len(started) == 1


def test_second_signal_during_the_first_still_aborts_the_drain(worker: Worker, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second signal arrives just before the first signal's handler sets the grace period, which must then stay zero."""
    graces: list[float | None] = []
    stop, request_stop = worker.stop, worker.request_stop

    def stopping(grace: float | None = None) -> StopReport:
        graces.append(grace)
        return stop(grace)

    def interrupted(grace: float | None = None) -> None:
        if grace is None:
            signal.raise_signal(signal.SIGTERM)
        request_stop(grace)

    monkeypatch.setattr(worker, "stop", stopping)
    monkeypatch.setattr(worker, "request_stop", interrupted)
    monkeypatch.setattr(worker, "wait", with_signals(lambda: None, 1))
    assert run_with_signals(worker) == INTERRUPTED
    assert graces == [0.0]
