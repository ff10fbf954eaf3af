"""Tests stopping a worker while its disk is full, and stopping it from another thread."""

from __future__ import annotations

import secrets
import threading
from pathlib import Path
from typing import Any

import pytest

from jmsclient import StopReport, Worker, connect
from jmsclient.errors import ConfigurationError, StoreError
from jmsclient.testing import ScriptedBackend
from jmsclient.worker.run import WorkerRun
from jmsclient.worker.worker import current_run
from jmsclient_embedded.store.database import Store
from tests.support.waiting import wait_until

Q = "queue:///orders"


@pytest.mark.parametrize("concurrency", [1, 3])
def test_stop_on_full_disk_closes_everything_and_reports_errors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, concurrency: int
) -> None:
    """An error in the first trigger must not leave the other triggers, the history or the store open, which would lock out other
    processes.
    """
    monkeypatch.setattr("jmsclient_embedded.broker.group_commit.RETRY_DELAY", 0.05)
    url = f"embedded:shop-{secrets.token_hex(4)}?store={tmp_path / 'shop.db'}"
    worker = Worker(url, history=f"sqlite:{tmp_path / 'history.db'}")
    started, unblock = threading.Event(), threading.Event()

    @worker.trigger("queue:///first", concurrency=concurrency)
    def first() -> None:
        started.set()
        assert unblock.wait(30)

    worker.trigger("queue:///second")(lambda: None)

    def write(store: Store, changes: object) -> None:
        if changes:
            raise StoreError("no space left")

    with monkeypatch.context() as disk:
        worker.start()
        with connect(url) as connection, connection.create_session() as session:
            session.create_producer("first").send("tea")
        assert started.wait(30)
        disk.setattr(Store, "write", write)
        unblock.set()
        report = worker.stop()
    assert [type(error) for error in report.errors] == [StoreError] * 2
    assert not report.clean
    assert (worker.triggers, current_run(worker).transport, current_run(worker)._histories) == ({}, None, {})
    with connect(f"embedded:?store={tmp_path / 'shop.db'}") as reopened:  # the worker has released the store
        assert reopened.metadata.provider_name


def test_stop_from_another_thread_ends_run_and_returns_its_report() -> None:
    """`run` must not keep waiting for a worker that another thread has stopped."""
    with ScriptedBackend() as backend:
        worker = Worker(backend.url)
        ran = threading.Event()
        worker.trigger(Q, in_doubt="acknowledge", on_error="acknowledge")(ran.set)
        reports: list[StopReport] = []
        running = threading.Thread(target=lambda: reports.append(worker.run()))
        running.start()
        backend.deliver(Q, "tea")
        assert ran.wait(30)
        stopping = [threading.Thread(target=lambda: reports.append(worker.stop())) for _ in range(2)]
        for thread in stopping:
            thread.start()
        for thread in (running, *stopping):
            thread.join(30)
        assert len(reports) == 3
        assert {report.lines()[0] for report in reports if report.triggers} == {reports[0].lines()[0]}
        assert worker.stop() == StopReport(())


def test_stop_returns_while_startup_is_failing(monkeypatch: pytest.MonkeyPatch) -> None:
    with ScriptedBackend() as backend:
        worker = Worker(backend.url)
        worker.trigger(Q, in_doubt="acknowledge", on_error="acknowledge")(lambda: None)
        started, unblock = threading.Event(), threading.Event()

        def connecting(run: WorkerRun, declarations: object) -> Any:
            started.set()
            assert unblock.wait(30)
            raise ConfigurationError("no such place")

        monkeypatch.setattr(WorkerRun, "_connect", connecting)
        failures: list[Exception] = []
        reports: list[StopReport] = []

        def run() -> None:
            try:
                worker.run()
            except ConfigurationError as error:
                failures.append(error)

        running = threading.Thread(target=run)
        running.start()
        assert started.wait(30)
        stopping = threading.Thread(target=lambda: reports.append(worker.stop()))
        stopping.start()
        wait_until(lambda: worker.stopping)
        unblock.set()
        for thread in (running, stopping):
            thread.join(30)
        assert (len(failures), reports) == (1, [StopReport(())])
