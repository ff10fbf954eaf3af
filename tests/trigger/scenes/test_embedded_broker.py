"""Tests a worker on the embedded broker: delays, the error destination, and kept and taken messages (TR-28, TR-45,
TR-64, TR-67).
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, Message, Worker, connect
from jmsclient.events import Event
from jmsclient.history import State, open_history
from jmsclient.testing import TestBroker
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until

Q = "queue:///orders"
CallWhen = Callable[[Callable[[], Any], Callable[[], Any]], None]


@pytest.mark.rule("TR-45")
def test_failed_message_is_dead_lettered_and_completed_in_history(tmp_path: Path) -> None:
    history = open_history(f"sqlite:{tmp_path / 'history.db'}")
    worker = Worker(history=history)

    @worker.trigger(Q)
    def book(body: bytes) -> None:
        raise ValueError("bad iban é\n" + "x" * 5000)

    with TestBroker(worker) as broker:
        body = bytes(range(256)) * 4096
        broker.send(Q, Message(body, properties={"uuid": "1", "a": 1}, correlation_id="c", reply_to="queue:///answers"))
        dead = broker.receive("queue:///DLQ")
        assert dead is not None
        assert dead.body == body
        assert (dead.properties["a"], dead.correlation_id, str(dead.reply_to)) == (1, "c", "queue:///answers")
        assert dead.properties["JMS_jmsclient_error_type"] == "ValueError"
        text = str(dead.properties["JMS_jmsclient_error_text"])
        assert "\n" not in text
        assert len(text) <= 500
        wait_until(lambda: worker.triggers[Q].pipeline.counters.completed == 1)
        assert broker.messages(Q) == []
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert (entry.state, entry.outcome) == (State.COMPLETED, "dead_lettered")
    history.close()


@pytest.mark.slow
@pytest.mark.rule("TR-67")
def test_copy_of_running_message_waits_at_broker_then_counts_as_duplicate() -> None:
    history = open_history("memory:")
    claim = history.claim(Q, "1", source="uuid", token="somebody", lease=2.0)
    ran: list[str] = []
    worker = Worker(history=history)

    @worker.trigger(Q, concurrency=2)
    def book(body: str) -> None:
        ran.append(body)

    with TestBroker(worker) as broker:
        broker.send(Q, "copy", properties={"uuid": "1"})
        broker.send(Q, "other", properties={"uuid": "2"})
        wait_until(lambda: ran == ["other"])
        history.complete(Q, "1", source="uuid", token=claim.token)
        wait_until(lambda: worker.triggers[Q].pipeline.counters.duplicate == 1)
        wait_until(lambda: broker.messages(Q) == [])
    assert ran == ["other"]


@pytest.mark.parametrize(("policy", "ran_all"), [("DELIVER_ALL", True), ("DELIVER_CURRENT", False)])
@pytest.mark.usefixtures("fixed_read_ahead")
def test_close_policy_decides_whether_a_stop_runs_or_discards_taken_messages(
    policy: str, ran_all: bool, call_when: CallWhen
) -> None:
    started, proceed = threading.Event(), threading.Event()
    ran: list[str] = []
    worker = Worker()

    @worker.trigger(f"{Q}?readAheadAllowed=YES&readAheadClosePolicy={policy}")
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)
        ran.append(body)

    with TestBroker() as broker:
        config_of(worker).url = broker.url
        with connect(broker.url) as connection:
            producer = connection.create_session().create_producer(Q, persistent=False)
            producer.send_many(["1", "2", "3", "4", "5"])
        worker.start()
        assert started.wait(30)
        wait_until(lambda: broker.messages(Q) == [])
        pipeline = worker.triggers[Q].pipeline
        call_when(lambda: pipeline._stop.requested, proceed.set)
        (report,) = worker.stop(30.0).triggers
        assert ran == (["1", "2", "3", "4", "5"] if ran_all else ["1"])
        assert report.discarded == (0 if ran_all else 4)
        assert broker.messages(Q) == []


@pytest.mark.rule("TR-28")
def test_history_inhibits_read_ahead() -> None:
    """The broker still holds every buffered message of a trigger that has a history (TR-64)."""
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(history="memory:")

    @worker.trigger(f"{Q}?readAheadAllowed=YES")
    def book(delivery: Delivery) -> None:
        started.set()
        assert proceed.wait(60)

    with TestBroker() as broker:
        config_of(worker).url = broker.url
        with connect(broker.url) as connection:
            connection.create_session().create_producer(Q, persistent=False).send_many(["1", "2", "3"])
        worker.start()
        assert started.wait(30)
        proceed.set()
        wait_until(lambda: worker.triggers[Q].pipeline.counters.completed == 3)
        assert worker.triggers[Q].pipeline._parts.intake.counters.taken == 0
        worker.stop()


@pytest.mark.rule("IF-39")
def test_failed_taken_message_is_dead_lettered_instead_of_redelivered(events: list[Event]) -> None:
    worker = Worker()

    @worker.trigger(f"{Q}?readAheadAllowed=YES", on_error="redeliver")
    def book(body: str) -> None:
        raise ValueError("no")

    with TestBroker(worker) as broker:
        with connect(broker.url) as connection:
            connection.create_session().create_producer(Q, persistent=False).send("1")
        wait_until(lambda: any(event.name == "dead_lettered" for event in events))
        assert broker.messages(Q) == []


def test_pipeline_crash_stops_the_worker_and_appears_in_its_report(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = Worker()

    @worker.trigger(Q)
    def book(body: str) -> None: ...

    with TestBroker() as broker:
        config_of(worker).url = broker.url

        def fail(self: object, now: float) -> None:
            raise RuntimeError("a fault of ours")

        monkeypatch.setattr("jmsclient.trigger.pipeline.admission.AdmissionControl.take", fail)
        report = worker.run()
    assert not report.clean
    assert "a fault of ours" in str(report.errors[0])
