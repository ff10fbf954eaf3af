"""Tests that a standstill is reported when the history responds but handlers cannot begin or commit their transactions."""

import sqlite3
import threading
from uuid import uuid4

import pytest

from jmsclient import Worker, connect
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.history.failures import ConnectionsExhaustedError
from jmsclient.worker import health
from tests.support.waiting import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["no free connection", "keeps failing"])
def test_stalled_trigger_reports_the_cause_until_it_makes_progress(tmp_path, monkeypatch, cause):
    monkeypatch.setattr("jmsclient.worker.problems.STANDSTILL_TIMEOUT", 0.5)  # longer than the first delays between reruns
    url, repaired = f"embedded:{uuid4().hex}?private=yes", threading.Event()
    history = SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db"))
    worker, lend = Worker(url, history=history), history._source.transaction

    def lend_unless_exhausted(*limit, **options):
        if not limit and cause == "no free connection" and not repaired.is_set():
            raise ConnectionsExhaustedError(cause)
        return lend(*limit, **options)

    @worker.trigger("orders")
    def book(body: str, transaction: HistoryTransaction) -> None:
        if not repaired.is_set():
            transaction.connection.execute("PRAGMA query_only = on")
            transaction.connection.execute("CREATE TABLE orders (id)")

    monkeypatch.setattr(history._source, "transaction", lend_unless_exhausted)
    standstill = health.Health(worker).standstill
    with connect(url) as connection, history, worker:
        connection.send("orders", "tea")
        try:
            wait_until(lambda: str(standstill()).startswith("history: ") and cause in str(standstill()))
        finally:
            repaired.set()
        wait_until(lambda: history.statistics() == {"completed": 1} and standstill() is None)
