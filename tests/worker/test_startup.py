"""Tests a worker's startup with a slow or failing broker, history or lifespan, and a stop during startup (TR-49)."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest

from jmsclient import StopReport, Worker, WorkerOptions
from jmsclient.errors import ConnectionLostError, HistoryUnavailableError
from jmsclient.events import Event
from jmsclient.history.memory import MemoryHistory
from jmsclient.options import TriggerOptions
from jmsclient.testing import ScriptedBackend
from jmsclient.trigger.running import RunningTrigger
from jmsclient.worker.run import WorkerRun
from jmsclient.worker.worker import current_run
from tests.support.waiting import wait_until
from tests.support.worker import BlockedConnect, Q, create_worker, open_resources


@pytest.mark.parametrize("reconnect", ["", "?reconnect=no"])
@pytest.mark.parametrize("error", [None, ConnectionLostError("gone")], ids=["comes to an answer", "fails"])
def test_stop_does_not_wait_for_an_unresponsive_broker(
    monkeypatch: pytest.MonkeyPatch, reconnect: str, error: Exception | None
) -> None:
    with ScriptedBackend() as backend:
        blocked = BlockedConnect(backend, monkeypatch, error)
        worker = create_worker(f"{backend.url}{reconnect}")
        reports: list[StopReport] = []
        running = threading.Thread(target=lambda: reports.append(worker.run()))
        running.start()
        assert blocked.reached.wait(30.0)
        worker.request_stop()
        running.join(30.0)
        assert [(report.clean, report.lines()) for report in reports] == [(True, [])]
        blocked.unblock.set()
        wait_until(lambda: not [thread for thread in threading.enumerate() if thread.name == "jmsclient-reaching"])
        assert blocked.closed == ([True] if error is None else [])  # a connection that opens late is closed


def test_stop_requested_before_connecting_ends_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """A signal handler can request the stop while the worker is still building its declarations."""
    with ScriptedBackend() as backend:
        worker = create_worker(backend.url)
        declaration = WorkerRun._declaration

        def interrupt(*arguments: Any) -> Any:
            worker.request_stop()
            return declaration(*arguments)

        monkeypatch.setattr(WorkerRun, "_declaration", interrupt)
        assert worker.run().lines() == []


def test_exception_in_run_lets_handlers_finish_and_propagates(monkeypatch: pytest.MonkeyPatch) -> None:
    """`run` behaves like `with worker:`. Otherwise Ctrl-C would leave the message of every running handler In Doubt."""
    started, unblock, ended = threading.Event(), threading.Event(), threading.Event()
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history="memory:", grace=600.0)

        @worker.trigger(Q, in_doubt="acknowledge", concurrency=2)
        def book(body: str) -> None:
            started.set()
            unblock.wait(60.0)
            ended.set()

        def interrupt(timeout: float | None = None) -> bool:
            assert started.wait(30.0)
            threading.Timer(0.05, unblock.set).start()
            raise KeyboardInterrupt

        monkeypatch.setattr(worker, "wait", interrupt)
        backend.deliver(Q, "a")
        with pytest.raises(KeyboardInterrupt):
            worker.run()
        assert ended.is_set()
        assert open_resources(worker) == []
        assert [settlement.outcome.verb.value for settlement in backend.settlements] == ["accept"]


class CheckRecordingHistory(MemoryHistory):
    """A history that records each call of `check` and runs a callback during it."""

    def __init__(self, on_check: Callable[[], None] = lambda: None) -> None:
        super().__init__()
        self.checked: list[bool] = []
        self._on_check = on_check

    def check(self, *, strict: bool = False) -> None:
        self.checked.append(strict)
        self._on_check()


def test_stop_during_history_checks_skips_the_remaining_checks() -> None:
    with ScriptedBackend() as backend:
        worker = Worker(backend.url)
        histories = [CheckRecordingHistory(worker.request_stop) for _ in range(3)]
        for history in histories:
            worker.trigger(Q, name=f"{id(history)}", history=history, on_error="acknowledge")(lambda: None)
        assert worker.run().lines() == []
        assert [history.checked for history in histories] == [[False], [], []]
        assert open_resources(worker) == []


def test_stop_while_starting_triggers_skips_the_remaining_triggers(monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[str] = []
    start = RunningTrigger.start

    def starting(declaration: Any, *arguments: Any, **settings: Any) -> RunningTrigger:
        started.append(declaration.name)
        worker.request_stop()
        return start(declaration, *arguments, **settings)

    monkeypatch.setattr(RunningTrigger, "start", starting)
    with ScriptedBackend() as backend:
        worker = Worker(backend.url)
        for name in ("one", "two", "three"):
            worker.trigger(Q, name=name, in_doubt="acknowledge", on_error="acknowledge")(lambda: None)
        assert len(worker.run().triggers) == 1
        assert started == ["one"]
        assert open_resources(worker) == []


@pytest.mark.parametrize("error", [None, KeyboardInterrupt, ConnectionLostError])
def test_interrupted_start_lets_the_handlers_of_open_triggers_finish(
    monkeypatch: pytest.MonkeyPatch, error: type[BaseException] | None
) -> None:
    began, start = threading.Event(), RunningTrigger.start

    def starting(declaration: Any, *arguments: Any, **settings: Any) -> RunningTrigger:
        if declaration.name == "two":
            backend.deliver(Q, "a")
            assert began.wait(30.0)
            if error is not None:
                raise error("interrupted")
            worker.request_stop()
        return start(declaration, *arguments, **settings)

    async def book() -> None:
        began.set()
        await asyncio.sleep(0.2)  # a stop without grace cancels this

    monkeypatch.setattr(RunningTrigger, "start", starting)
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history="memory:")
        for name in (Q, "two", "three"):
            worker.trigger(name, name=name, in_doubt="acknowledge")(book)
        with pytest.raises(error) if error else nullcontext():
            assert worker.run().clean
        assert [settlement.outcome.verb.value for settlement in backend.settlements] == ["accept"]
        assert open_resources(worker) == []


@pytest.mark.rule("TR-52")
def test_shared_history_is_checked_once_with_the_strictest_setting() -> None:
    """A check of an unresponsive history blocks, and the delay must not grow with the number of triggers."""
    shared, own = CheckRecordingHistory(), CheckRecordingHistory()
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=shared)
        for number in range(3):
            options = TriggerOptions(strict=number == 1)
            worker.trigger(Q, name=f"{number}", in_doubt="acknowledge", on_error="acknowledge", options=options)(lambda: None)
        worker.trigger(Q, name="own", in_doubt="acknowledge", on_error="acknowledge", history=own)(lambda: None)
        for number in (1, 2):
            with worker:
                assert (shared.checked, own.checked) == ([True] * number, [False] * number)


class UnavailableHistory(CheckRecordingHistory):
    """A history that counts its lookups and fails each of them."""

    lookups = 0

    def lookup_many(self, trigger: str, ids: Any) -> Any:
        self.lookups += 1
        raise HistoryUnavailableError("no answer")


@pytest.mark.rule("TR-49")
def test_unavailable_history_is_probed_and_checked_once() -> None:
    lenient, strict = UnavailableHistory(), UnavailableHistory()
    with ScriptedBackend() as backend:
        worker = Worker(backend.url)
        for number in range(2):
            for history in (lenient, strict):
                name, options = f"{id(history)}-{number}", TriggerOptions(strict=history is strict)
                worker.trigger(Q, name=name, in_doubt="acknowledge", on_error="acknowledge", history=history, options=options)(
                    lambda: None
                )
        worker.start()
        assert [(checked_history.lookups, checked_history.checked) for checked_history in (lenient, strict)] == [
            (1, [False]),
            (1, [True]),
        ]
        worker.stop()


class UnauthorizedHistory(MemoryHistory):
    def lookup_many(self, trigger: str, ids: Any) -> Any:
        raise HistoryUnavailableError("wrong password")


@pytest.mark.rule("TR-49")
def test_unavailable_history_is_reported_once_at_startup(events: list[Event]) -> None:
    with ScriptedBackend() as backend, create_worker(backend.url, UnauthorizedHistory()) as worker:
        worker.triggers[Q].suspend()
        (warning,) = [event for event in events if event.name == "history_not_there"]
        assert "wrong password" in warning.text
        assert warning.level == logging.WARNING


@contextmanager
def fails_on_exit(worker: Worker) -> Iterator[None]:
    yield
    raise ValueError("at its end")


@contextmanager
def fails_on_entry(worker: Worker) -> Iterator[None]:
    if worker.triggers == {}:
        raise ValueError("at its beginning")
    yield


def test_lifespan_error_on_exit_closes_everything_and_allows_restart(tmp_path: Path) -> None:
    with ScriptedBackend() as backend:
        options = WorkerOptions(journal=tmp_path / "journal.jsonl")
        worker = Worker(backend.url, history=f"sqlite:{tmp_path / 'history.db'}", lifespan=fails_on_exit, options=options)
        worker.trigger(Q)(lambda: None)
        for _ in range(2):
            worker.start()
            (history,) = current_run(worker)._histories.values()
            with pytest.raises(ValueError, match="at its end"):
                worker.stop()
            assert open_resources(worker) == []
            with pytest.raises(HistoryUnavailableError, match="closed"):
                history.lookup(Q, "1")


@pytest.mark.parametrize("lifespan", [fails_on_entry, lambda worker: None], ids=["raises", "no context manager"])
def test_lifespan_error_on_entry_leaves_nothing_open(lifespan: Any) -> None:
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history="memory:", lifespan=lifespan)
        worker.trigger(Q, in_doubt="acknowledge")(lambda: None)
        with pytest.raises(ValueError, match=r"at its beginning|context manager"):  # ConfigurationError is a ValueError
            worker.start()
        assert open_resources(worker) == []


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # Python 3.12 warns about forking a process that has threads.
@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_stop_in_forked_child_leaves_the_parents_worker_running(tmp_path: Path) -> None:
    """The child has none of the worker's threads to wait for, and the open resources belong to the parent."""
    options = WorkerOptions(journal=tmp_path / "journal.jsonl", control=tmp_path / "control.sock")
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=f"sqlite:{tmp_path / 'history.db'}", options=options)
        ran: list[str] = []

        @worker.trigger(Q)
        def book(body: str) -> None:
            ran.append(body)

        with worker:
            child = os.fork()
            if child == 0:
                signal.alarm(30)  # kill the child if it hangs
                status = 1
                try:
                    status = 0 if worker.stop().triggers == () and open_resources(worker) == [] else 2
                finally:
                    os._exit(status)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
            assert (tmp_path / "control.sock").exists()
            backend.deliver(Q, "a")
            wait_until(lambda: ran == ["a"])


@pytest.mark.parametrize("in_lifespan", [False, True])
def test_start_enables_the_loggers_that_a_configuration_has_disabled(monkeypatch, in_lifespan):
    @contextmanager
    def lifespan(_):
        logger.disabled |= in_lifespan
        yield

    logger = logging.getLogger("jmsclient.trigger")
    monkeypatch.setattr(logger, "disabled", not in_lifespan)
    worker = Worker("embedded:", lifespan=lifespan)
    worker.trigger("orders")(lambda: None)
    with worker:
        assert not logger.disabled
