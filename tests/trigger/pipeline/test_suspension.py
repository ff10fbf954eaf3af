"""Tests that exhausted retries suspend a trigger, and that a monitor or the application resumes it (TR-56, TR-57, TR-59, TR-60)."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from jmsclient import Delivery, Message, Retry, Status, TransientError, Worker, connect
from jmsclient.errors import ConfigurationError
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, State, open_history
from jmsclient.options import TriggerOptions
from jmsclient.testing import ScriptedBackend, TestBroker
from jmsclient.transport.contract import Verb
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until

Q = "queue:///orders"
OTHER = "queue:///other"
QUICK = TriggerOptions(monitor_interval=0.05)


@pytest.fixture
def history() -> DocumentHistory:
    return open_history("memory:")


def message(text: str, uuid: str) -> Message:
    return Message(text, properties={"uuid": uuid})


def suspended(worker: Worker, name: str = Q) -> str | None:
    return worker.triggers[name].pipeline.suspended


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize("max_retries", [0, 1])
def test_suspended_trigger_releases_its_messages_and_runs_them_in_order_when_resumed(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event], max_retries: int
) -> None:
    ran: list[tuple[str, int]] = []
    available = threading.Event()
    worker = Worker(backend.url, history=history)

    @worker.trigger(
        Q,
        retry=Retry(max_retries, first=0.01, factor=1),
        on_retry_failure="suspend",
        monitor=available.is_set,
        options=QUICK,
    )
    def book(body: str, delivery: Delivery) -> None:
        if not available.is_set():
            raise TransientError("the ledger is closed")
        ran.append((body, delivery.attempt))

    with worker:
        backend.deliver(Q, [message("first", "1"), message("second", "2")])
        wait_until(lambda: suspended(worker) == "retry_failure")
        wait_until(lambda: len(backend.waiting(Q)) == 2)
        assert [content.body() for content in backend.waiting(Q)] == ["first", "second"]
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        assert (entry.state, entry.lease_alive) == (State.RETRYING, False)
        available.set()
        wait_until(lambda: len(ran) == 2)
    assert ran == [("first", max_retries + 2), ("second", 1)]
    changes = [(event.name, event.fields["reason"]) for event in events if event.name in ("suspended", "resumed")]
    assert changes == [("suspended", "retry_failure"), ("resumed", "retry_failure")]


@pytest.mark.rule("TR-60")
def test_shared_monitor_resumes_all_its_triggers(backend: ScriptedBackend) -> None:
    ran: list[str] = []
    ready = threading.Event()
    monitor_calls: list[int] = []
    worker = Worker(backend.url)

    def monitor() -> bool:
        monitor_calls.append(1)
        return ready.is_set()

    def work(body: str) -> None:
        if not ready.is_set():
            raise TransientError("busy")
        ran.append(body)

    worker.trigger(Q, on_retry_failure="suspend", monitor=monitor, options=QUICK)(work)
    seldom = TriggerOptions(monitor_interval=600)
    worker.trigger(OTHER, on_retry_failure="suspend", monitor=monitor, options=seldom, in_doubt="run")(work)
    with worker:
        backend.deliver(Q, "a")
        backend.deliver(OTHER, "b")
        wait_until(lambda: suspended(worker, Q) and suspended(worker, OTHER) and monitor_calls)
        ready.set()
        wait_until(lambda: suspended(worker, Q) is None and suspended(worker, OTHER) is None)
        wait_until(lambda: "b" in ran)


@pytest.mark.rule("TR-60")
def test_failing_monitor_is_called_no_more_often_than_monitor_tries_allows(backend: ScriptedBackend, events: list[Event]) -> None:
    monitor_calls: list[int] = []

    def monitor() -> bool:
        monitor_calls.append(1)
        raise OSError("no route")

    worker = Worker(backend.url)
    options = TriggerOptions(monitor_interval=0.02, monitor_tries=2)

    @worker.trigger(Q, on_retry_failure="suspend", monitor=monitor, options=options)
    def book(body: str) -> None:
        raise TransientError("busy")

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: len(monitor_calls) == 2)
        threading.Event().wait(0.1)
        assert len(monitor_calls) == 2
        assert suspended(worker) == "retry_failure"
    assert [event.name for event in events].count("monitor_failed") == 2


@pytest.mark.rule("TR-59")
def test_resume_and_restart_both_end_suspension(backend: ScriptedBackend, history: DocumentHistory, events: list[Event]) -> None:
    attempts: list[int] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, on_retry_failure="suspend")
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        if len(attempts) < 3:
            raise TransientError("busy")

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: suspended(worker) == "retry_failure")
        worker.triggers[Q].resume()
        wait_until(lambda: len(attempts) == 2 and suspended(worker) == "retry_failure")
    assert [event.fields["actor"] for event in events if event.name == "resumed"] == ["application"]
    with worker:
        wait_until(lambda: [settlement.outcome.verb for settlement in backend.settlements][-1:] == [Verb.ACCEPT])
    assert attempts == [1, 2, 3]


@pytest.mark.rule("TR-56")
def test_transient_resolver_error_suspends_trigger_if_configured(backend: ScriptedBackend, history: DocumentHistory) -> None:
    history.claim(Q, "1", source="uuid", lease=0.0)
    ready = threading.Event()
    counts: list[int] = []
    worker = Worker(backend.url, history=history)

    def resolver(request: Any) -> Status:
        if not ready.is_set():
            raise TransientError("cannot look")
        return Status.NEW

    @worker.trigger(Q, on_retry_failure="suspend", resolver=resolver, monitor=ready.is_set, options=QUICK)
    def book(delivery: Delivery) -> None:
        counts.append(delivery.delivery_count)

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: suspended(worker) == "retry_failure")
        ready.set()
        wait_until(lambda: [settlement.outcome.verb for settlement in backend.settlements][-1:] == [Verb.ACCEPT])
    assert counts == [1]  # no handler saw the message, so its delivery count did not rise


def test_monitor_without_suspend_policy_is_rejected(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)

    @worker.trigger(Q, monitor=lambda: True)
    def book(body: str) -> None: ...

    with pytest.raises(ConfigurationError, match="on_retry_failure='suspend'"):
        worker.start()


@pytest.mark.rule("RA-16")
@pytest.mark.usefixtures("fixed_read_ahead")
def test_stopping_a_suspended_trigger_runs_its_taken_messages() -> None:
    """Taken messages are already acknowledged, so with DELIVER_ALL they must run or they are lost."""
    ran: list[str] = []
    worker = Worker()

    @worker.trigger(f"{Q}?readAheadAllowed=YES&readAheadClosePolicy=DELIVER_ALL", name=Q, on_retry_failure="suspend")
    def book(body: str) -> None:
        ran.append(body)
        if body == "1":
            raise TransientError("busy")

    with TestBroker() as broker:
        config_of(worker).url = broker.url
        with connect(broker.url) as connection:
            connection.create_session().create_producer(Q, persistent=False).send_many(["1", "2", "3"])
        worker.start()
        wait_until(lambda: suspended(worker) == "retry_failure")
        wait_until(lambda: broker.messages(Q) == [])
        assert ran == ["1"]
        report = worker.stop(10.0)
    assert ran == ["1", "1", "2", "3"]
    assert report.clean
