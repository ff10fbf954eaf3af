"""Readiness reports the cause of a long history outage, even if the history probe also fails."""

import asyncio
from uuid import uuid4

import jmsclient
from jmsclient.history import open_history
from jmsclient.web.health_source import WorkerHealthSource
from tests.support.waiting import wait_until


def test_readiness_reports_the_cause_of_a_long_history_outage(monkeypatch):
    def refuse(*_):
        raise jmsclient.HistoryUnavailableError("connection refused")

    def readiness():
        return asyncio.run(health_source.readiness())

    url = f"embedded:{uuid4().hex}?private=yes"
    with open_history("memory:") as history, jmsclient.connect(url) as connection:
        worker = jmsclient.Worker(url, history=history)
        worker.trigger("orders")(lambda: None)
        health_source = WorkerHealthSource(worker)
        with worker:
            for method in ("exchange", "lookup_many"):
                monkeypatch.setattr(history, method, refuse)
            connection.create_session().create_producer("orders").send("tea")
            monkeypatch.setattr("jmsclient.worker.problems.STANDSTILL_TIMEOUT", 3600.0)
            wait_until(lambda: readiness() == "history", message=readiness)
            monkeypatch.setattr("jmsclient.worker.problems.STANDSTILL_TIMEOUT", 0.0)
            wait_until(lambda: readiness() == "history: connection refused", message=readiness)
