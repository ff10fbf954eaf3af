"""Tests the outbox monitor, which polls for all relays of a worker and reports why a relay is stuck."""

import re
import threading

import pytest

from jmsclient import HistoryUnavailableError, Queue, Worker
from jmsclient.exporters.scraping import render_metrics
from jmsclient.history import open_history
from jmsclient.history.commands import Complete
from jmsclient.outbox import relay
from jmsclient.outbox.records import new_content, to_record
from jmsclient.worker import health
from jmsclient_embedded.local.sender import EmbeddedSender
from tests.support.recorded import named
from tests.support.waiting import wait_until


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    monkeypatch.setattr(relay, "RETRY_INTERVAL", 0.01)
    monkeypatch.setattr(relay, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr("jmsclient.outbox.monitor.COUNT_INTERVAL", 0.01)
    monkeypatch.setattr("jmsclient.worker.problems.STANDSTILL_TIMEOUT", 0.0)


@pytest.fixture
def worker(url, outbox):
    worker = Worker(url, outbox=outbox)
    worker.trigger("idle", name="idle")(lambda: None)
    return worker


def gauge(worker, name):
    """Return the largest value of a metric, or None if the metric is absent."""
    text = render_metrics(worker, connected=True, depths={}).decode()
    return max(map(float, re.findall(rf"(?m)^jmsclient_{name}\S* (\S+)$", text)), default=None)


def test_idle_relays_share_one_polling_thread(url, receive, monkeypatch):
    with open_history("memory:") as history:
        worker, polling_threads, in_use = Worker(url, history=history), [], history.outbox.in_use
        monkeypatch.setattr(history.outbox, "in_use", lambda names: polling_threads.append(threading.get_ident()) or in_use(names))
        for name in "abc":
            worker.trigger(name, name=name, outbox=True)(lambda: None)
        with worker:
            wait_until(lambda: len(polling_threads) > 10)
            assert len(set(polling_threads)) == 1
            record = to_record(Queue("out"), new_content(Queue("out"), "left by a dead worker", {}), None)
            history.exchange([Complete(trigger="b", id="1", token="dead", outgoing=[record])])
            assert receive("out", 1)[0].body == "left by a dead worker"


@pytest.mark.parametrize(("failing", "waiting"), [("waiting", None), ("take", 1)], ids=["unreadable", "read-only"])
def test_failing_database_is_reported_as_standstill(worker, outbox, database, receive, events, monkeypatch, failing, waiting):
    attempts, working = [], getattr(outbox.store, failing)

    def fail(*_):
        attempts.append(1)
        raise HistoryUnavailableError("disk full")

    with database:
        outbox.send("orders", "tea", connection=database)
    monkeypatch.setattr(outbox.store, failing, fail)
    with worker:
        wait_until(lambda: len(attempts) > 3 and gauge(worker, "outbox_waiting") == waiting)
        assert health.Health(worker).standstill() == "outbox: disk full"
        assert gauge(worker, "standstill_seconds") > 0
        monkeypatch.setattr(outbox.store, failing, working)
        receive("orders", 1)
        wait_until(lambda: (gauge(worker, "standstill_seconds"), gauge(worker, "outbox_waiting")) == (0, 0))
    assert len(named(events, "outbox_unavailable")) == 1


def test_paused_destination_is_reported_as_standstill(worker, outbox, database, broker, receive, events):
    administration = broker.administration
    administration.create_queue("orders")
    administration.pause_production(Queue("orders"))
    with database:
        outbox.send("orders", "tea", connection=database)
    with worker:
        standstill = health.Health(worker).standstill
        wait_until(lambda: str(standstill()).startswith("relay: cannot send to orders"))
        administration.resume_production(Queue("orders"))
        receive("orders", 1)
        wait_until(lambda: standstill() is None)
    assert len(named(events, "outbox_delayed")) == 1


def test_backlog_is_counted_while_a_send_hangs(worker, outbox, database, receive, monkeypatch):
    confirmed, send = threading.Event(), EmbeddedSender.send
    monkeypatch.setattr(EmbeddedSender, "send", lambda *arguments, **limits: confirmed.wait(30) and send(*arguments, **limits))
    with worker:
        for count in (1, 2):
            with database:
                outbox.send("orders", "tea", connection=database)
            wait_until(lambda count=count: gauge(worker, "outbox_waiting") == count)
        wait_until(lambda: health.Health(worker).standstill() == "relay: the broker has not confirmed a send to orders")
        confirmed.set()
        receive("orders", 2)
