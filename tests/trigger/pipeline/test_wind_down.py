"""Triggers on a broker that counts a release as a delivery."""

import threading
import time
import uuid
from dataclasses import replace

import pytest

from jmsclient import Message, Retry, TransientError, Worker, connect
from jmsclient.history.commands import Claim
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.contract import Verb
from tests.support.waiting import wait_until

Q = "queue:///orders"
ORDERS = [f"{number:02}" for number in range(30)]


@pytest.fixture
def backend():
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, release_without_count=False, transactions=True)) as scripted:
        yield scripted


def verbs(backend):
    return {settlement.outcome.verb for settlement in backend.settlements}


@pytest.mark.parametrize("history", [None, "memory:"])
@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"concurrency": 3},
        {"concurrency": 3, "order_by": "key"},
        {"batch": 4},
        {"transacted": True},
        {"retry": Retry(1, first=0.01)},
    ],
    ids=lambda settings: "-".join(settings),
)
@pytest.mark.slow_except(3)
def test_stop_runs_prefetched_messages(backend, history, settings):
    backend.deliver(Q, [Message(body, properties={"key": "a"}) for body in ORDERS])
    worker, ran, failures = Worker(backend.url, history=history), [], ["03"] if "retry" in settings else []

    def book(order: str):
        proceed.wait(30)
        if order in failures:
            raise TransientError(failures.pop())
        ran.append(order)

    def book_all(orders: list[str]):
        for order in orders:
            book(order)

    proceed = threading.Event()
    worker.trigger(Q, prefetch=10, **settings)(book_all if "batch" in settings else book)
    with worker:
        wait_until(lambda: worker.triggers[Q].buffer["fetched"] == 10)
        worker.request_stop()
        proceed.set()
    assert verbs(backend) == {Verb.ACCEPT}
    assert (sorted(ran) if settings == {"concurrency": 3} else ran) == ORDERS[: max(10, len(ran))]
    assert len(backend.waiting(Q)) == len(ORDERS) - len(ran) > 0


def test_stop_acknowledges_deferred_duplicates(backend):
    backend.deliver(Q, [Message("tea", properties={"uuid": "same"}) for _ in range(2)])
    worker, proceed = Worker(backend.url, history="memory:"), threading.Event()

    @worker.trigger(Q, concurrency=2)
    def book(message: Message):
        proceed.wait(30)

    with worker:
        wait_until(lambda: worker.triggers[Q].counters["in_progress"])
        worker.request_stop()
        proceed.set()
    assert [settlement.outcome.verb for settlement in backend.settlements] == [Verb.ACCEPT] * 2


@pytest.mark.slow
def test_suspension_keeps_prefetched_messages(backend, events, switchable):
    history, ran = switchable(MemoryHistory()), []
    history.failing_command = Claim
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, prefetch=10)
    def book(message: Message):
        ran.append(message.body)

    with worker:
        backend.deliver(Q, ORDERS)
        wait_until(lambda: any(event.name == "suspended" for event in events))
        history.failing_command = None
        wait_until(lambda: len(ran) == len(ORDERS))
    assert (ran, verbs(backend)) == (ORDERS, {Verb.ACCEPT})


def test_handler_does_not_start_if_too_little_of_the_grace_period_remains(backend, events, clock, with_manual_clock):
    backend.deliver(Q, ORDERS)
    worker, proceed = with_manual_clock(Worker(backend.url, grace=10)), threading.Event()

    @worker.trigger(Q, prefetch=20)
    def book(message: Message):
        proceed.wait(30)
        clock.advance(3)

    with worker:
        wait_until(lambda: worker.triggers[Q].buffer["fetched"] == 20)
        worker.request_stop()
        proceed.set()
        report = worker.stop()
    [warning] = [event.fields for event in events if event.name == "release_counted"]
    assert (warning["count"], warning["prefetch"], warning["grace"], warning["seconds"]) == (18, 20, 10, 3)
    assert report.clean


@pytest.mark.real
@pytest.mark.parametrize(("broker", "query"), [("rabbitmq", ""), ("rabbitmq4", "declare=classic"), ("rabbitmq4", "")])
def test_worker_restarts_release_no_messages_on_rabbitmq(request, broker, query):
    url, queue, ran = request.getfixturevalue(f"{broker}_url"), f"deploy-{uuid.uuid4().hex}", []
    with connect(url + ("&" if "?" in url else "?") + query if query else url) as connection:
        connection.create_session().create_producer(queue).send_many(map(str, range(100)))
    for enough in (10, 40, 70, 100):
        worker = Worker(url)

        @worker.trigger(queue, prefetch=10)
        def book(message: Message):
            ran.append(int(message.body))
            time.sleep(0.005)

        with worker:
            wait_until(lambda enough=enough: len(ran) >= enough)
            assert [trigger_report.released for trigger_report in worker.stop().triggers] == [0]
    assert ran == list(range(100))


@pytest.mark.rule("TR-30")
@pytest.mark.parametrize("order", [{}, {"concurrency": 3, "order_by": "key"}, {"transacted": True}])
@pytest.mark.parametrize("policy", [{"on_error": "redeliver"}, {"on_retry_failure": "suspend"}])
@pytest.mark.slow_except(2)
def test_messages_released_behind_failed_ones_run_without_a_history(backend, events, order, policy):
    backend.deliver(Q, [Message(body, properties={"key": "a"}) for body in ORDERS[:6]])
    worker, ran = Worker(backend.url, history=None), []

    @worker.trigger(Q, prefetch=10, **order, **policy)
    def book(order: str):
        ran.append(order)
        if order in ("00", "02") and ran.count(order) == 1:
            raise TransientError

    with worker:
        wait_until(lambda: worker.triggers[Q].resume() or not (backend.waiting(Q) or backend.unsettled(Q)))
    keeps_failed = "on_retry_failure" in policy and "transacted" not in order
    assert ran == sorted(ORDERS[:6] + (["00", "02"] if keeps_failed else []))
    assert [event.name for event in events].count("order_needs_history") == 1


@pytest.mark.rule("TR-59")
@pytest.mark.parametrize("settings", [{"ordered": False}, {"ordered": False, "transacted": True}])
def test_failures_return_the_buffer_once_with_a_durable_history(backend, tmp_path, caplog, settings):
    backend.deliver(Q, [Message(body, properties={"key": "a"}) for body in ORDERS[:6]])
    worker = Worker(backend.url, history=f"sqlite:{tmp_path}/history.db")

    @worker.trigger(Q, prefetch=10, suspend_after=1, on_error="acknowledge", **settings)
    def book(order: str):
        raise KeyError(order)

    with worker:
        trigger = worker.triggers[Q]
        wait_until(lambda: trigger.state == "suspended" and len(backend.waiting(Q)) == 5)
        trigger.resume()
        wait_until(lambda: trigger.counters["completed"] == 2 and len(backend.unsettled(Q)) == 4)
    assert "releases 4 unprocessed messages" in caplog.text
    assert "so it cannot run them first" in caplog.text


@pytest.mark.rule("TR-59")
@pytest.mark.parametrize("case", ["none", "cautious", "bypassed", "ordered"])
def test_failures_keep_the_messages_that_a_release_would_harm(backend, tmp_path, monkeypatch, caplog, case):
    monkeypatch.setattr(
        "jmsclient.history.sql.sqlite.connection.SqliteConnection.since_loss", lambda *_: 0 if case == "cautious" else 1e99
    )
    backend.deliver(Q, ORDERS[:6], persistent=case != "bypassed")
    worker = Worker(backend.url, history=None if case == "none" else f"sqlite:{tmp_path}/history.db")

    @worker.trigger(Q, prefetch=10, suspend_after=1, non_persistent="bypass", on_error="acknowledge", ordered=case == "ordered")
    def book(order: str):
        raise KeyError(order)

    with worker:
        wait_until(lambda: Verb.ACCEPT in verbs(backend))
    assert "releases 5 unprocessed messages" in caplog.text
