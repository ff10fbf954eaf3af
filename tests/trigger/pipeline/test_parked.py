"""Tests that a running worker carries out decisions about parked messages. Each message runs once, through the normal pipeline, and
is never lost (TR-34).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from jmsclient import Delivery, Message, Retry, Status, TransientError, Worker, connect
from jmsclient.errors import HistoryUnavailableError
from jmsclient.events import Event
from jmsclient.history import Claim, DocumentHistory, State, open_history, parked_status
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.paging import SMALL_ENVELOPE_BYTES
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Verb
from jmsclient.trigger.pipeline import parked
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until

Q = "queue:///orders"


@pytest.fixture(autouse=True)
def poll_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.03)


@pytest.fixture(params=["memory", "sqlite", pytest.param("redis", marks=pytest.mark.real)])
def history(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DocumentHistory]:
    urls = {"memory": lambda: "memory:", "sqlite": lambda: f"sqlite:{tmp_path / 'history.db'}"}
    url = urls.get(request.param, lambda: request.getfixturevalue("redis_url"))()
    with open_history(url, namespace=tmp_path.name) as opened:
        yield opened


def park(history: DocumentHistory, id: str = "1", body: str = "tea", *, delivery_count: int = 2) -> None:  # noqa: A002
    """Park a message as if one worker had died in its handler and another had found the abandoned claim."""
    content = PlainContent(kind=MessageKind.TEXT, body=body, message_id=f"ID:{id}", destination=Q, properties={"uuid": id})
    assert history.claim(Q, id, token=f"owner of {id}", source="uuid", lease=0.0).claimed
    history.park(Q, id, token="parker", source="uuid", envelope=encode(content), reason="abandoned", delivery_count=delivery_count)


def state(history: DocumentHistory, id: str = "1") -> State | None:  # noqa: A002
    entry = history.lookup(Q, id, source="uuid")
    return None if entry is None else entry.state


@pytest.mark.rule("TR-34")
def test_parked_message_decided_new_runs_with_original_id(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    ran: list[Any] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, concurrency=2)
    def book(message: Message, delivery: Delivery) -> None:
        entry = delivery.history_entry
        assert entry is not None
        ran.append((message.message_id, message.text, message.properties["uuid"], delivery.delivery_count, delivery.attempt))
        assert (delivery.status, entry.decided_by, entry.decision) == (Status.NEW, "ada", "new")
        delivery.send("queue:///invoices", "bill")

    park(history)
    with worker:
        counters = worker.triggers[Q].pipeline.counters
        backend.deliver(Q, [Message("late copy", properties={"uuid": "1"})])
        wait_until(lambda: backend.settlements)  # the late copy is acknowledged because the message is already parked
        history.decide(Q, "1", Status.NEW, "ada")
        wait_until(lambda: state(history) is State.COMPLETED)
        wait_until(lambda: counters.completed == 1)
        assert (counters.decided, counters.new) == (1, 1)
        backend.deliver(Q, [Message("another copy", properties={"uuid": "1"})])
        wait_until(lambda: counters.duplicate == 1)
    assert ran == [("ID:1", "tea", "1", 2, 2)]
    assert [content.body() for content in backend.waiting("queue:///invoices")] == ["bill"]
    assert (history.in_doubt(Q), history.decided(Q)) == ([], [])
    (decision_event,) = [event for event in events if event.name == "decision"]
    assert (decision_event.fields["by"], decision_event.fields["answer"], decision_event.fields["id"]) == ("ada", "new", "1")
    assert worker.triggers == {}


@pytest.mark.rule("TR-34")
def test_message_decided_duplicate_is_completed_without_running_handler(backend: ScriptedBackend, history: DocumentHistory) -> None:
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    def book(body: str) -> None:
        raise AssertionError("it was decided to be a Duplicate")

    park(history)
    history.decide(Q, "1", Status.DUPLICATE, "ada")
    with worker:
        wait_until(lambda: state(history) is State.COMPLETED)
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert (entry.outcome, entry.decided_by) == ("decided: duplicate", "ada")
    assert history.decided(Q) == []


@pytest.mark.rule("TR-34")
def test_only_one_of_two_workers_runs_decided_message(backend: ScriptedBackend, history: DocumentHistory) -> None:
    ran: list[str] = []

    def create_worker() -> Worker:
        worker = Worker(backend.url, history=history)

        @worker.trigger(Q, concurrency=4)
        def book(body: str) -> None:
            ran.append(body)

        return worker

    for number in range(30):
        park(history, str(number), str(number))
    with create_worker() as first, create_worker() as second:
        for number in range(30):
            history.decide(Q, str(number), Status.NEW, "ada")
        wait_until(lambda: len(ran) >= 30)
        wait_until(lambda: sum(w.triggers[Q].pipeline.counters.completed for w in (first, second)) == 30)
    assert sorted(ran) == sorted(str(number) for number in range(30))
    assert history.decided(Q) == []


@pytest.mark.rule("TR-34")
def test_decided_message_is_retried_after_transient_error(backend: ScriptedBackend, history: DocumentHistory) -> None:
    attempts: list[int] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(1, first=0.01, factor=1))
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        if len(attempts) == 1:
            raise TransientError("busy")

    park(history)
    history.decide(Q, "1", Status.NEW, "ada")
    with worker:
        wait_until(lambda: state(history) is State.COMPLETED)
    assert attempts == [2, 3]


@pytest.mark.rule("TR-34")
def test_next_worker_retries_decided_message_after_stop(backend: ScriptedBackend, history: DocumentHistory) -> None:
    ran: list[int] = []

    def create_worker() -> Worker:
        worker = Worker(backend.url, history=history)

        @worker.trigger(Q, retry=Retry(1, first=60.0, factor=1))
        def book(delivery: Delivery) -> None:
            ran.append(delivery.attempt)
            if len(ran) == 1:
                raise TransientError("busy")

        return worker

    park(history)
    history.decide(Q, "1", Status.NEW, "ada")
    with create_worker() as worker:
        wait_until(lambda: worker.triggers[Q].pipeline.counters.retrying == 1)
    assert state(history) is State.RETRYING
    with create_worker():
        wait_until(lambda: state(history) is State.COMPLETED)
    assert ran == [2, 3]


@pytest.mark.rule("TR-34", "TR-45")
@pytest.mark.parametrize("on_error", ["redeliver", "dead_letter"])
def test_failing_decided_message_is_parked_again_if_there_is_no_error_destination(
    history: DocumentHistory, on_error: Any, caplog: pytest.LogCaptureFixture
) -> None:
    worker = Worker(history=history)

    @worker.trigger(Q, on_error=on_error)
    def book(body: str) -> None:
        raise ValueError("no")

    park(history)
    history.decide(Q, "1", Status.NEW, "ada")
    with ScriptedBackend(capabilities=Capabilities(drain="yes", reject="dead_letter", release_without_count=True)) as backend:
        config_of(worker).url = backend.url
        with worker:
            wait_until(lambda: worker.triggers[Q].pipeline.counters.parked == 1)
            (parked_message,) = history.in_doubt(Q)
            assert (parked_message.reason, parked_message.decision, parked_message.attempt) == ("failed", None, 2)
            assert backend.settlements == []
            wait_until(lambda: "(failed). Run `jmsclient in-doubt show 1 --trigger orders" in caplog.text)


@pytest.mark.rule("TR-45")
def test_message_decided_new_is_dead_lettered_and_completed_if_handler_fails(
    backend: ScriptedBackend, history: DocumentHistory
) -> None:
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, error_destination="queue:///errors")
    def book(body: str) -> None:
        raise ValueError("no")

    park(history)
    history.decide(Q, "1", Status.NEW, "ada")
    with worker:
        wait_until(lambda: state(history) is State.COMPLETED)
    (copy,) = backend.waiting("queue:///errors")
    assert (copy.body(), copy.properties()["JMS_jmsclient_error_type"]) == ("tea", "ValueError")


@pytest.mark.rule("TR-58")
def test_message_decided_new_runs_despite_delivery_limit(backend: ScriptedBackend, history: DocumentHistory) -> None:
    worker = Worker(backend.url, history=history)
    worker.trigger(Q, max_deliveries=3)(lambda: None)
    park(history, delivery_count=99)
    history.decide(Q, "1", Status.NEW, "ada")
    with worker:
        wait_until(lambda: state(history) is State.COMPLETED)


@pytest.mark.rule("TR-36")
def test_decided_message_whose_worker_died_is_parked_again_or_passed_to_the_resolver(
    backend: ScriptedBackend, history: DocumentHistory
) -> None:
    def abandon_decided_run() -> None:
        park(history)
        history.decide(Q, "1", Status.NEW, "ada")
        claim = Claim(trigger=Q, id="1", source="uuid", token="dead", lease=0.0, decided=True)
        assert history.exchange([claim])[0].done

    abandon_decided_run()
    ran: list[int] = []
    plain = Worker(backend.url, history=history)
    # The message is parked despite this policy, because the history has the only copy.
    plain.trigger(Q, in_doubt="acknowledge")(lambda: None)
    with plain:
        wait_until(lambda: plain.triggers[Q].pipeline.counters.parked == 1)
    (parked_message,) = history.in_doubt(Q)
    assert (parked_message.reason, parked_message.decision) == ("abandoned", None)
    history.decide(Q, "1", Status.NEW, "ada")
    claim = Claim(trigger=Q, id="1", source="uuid", token="dead again", lease=0.0, decided=True)
    assert history.exchange([claim])[0].done
    resolving = Worker(backend.url, history=history)

    @resolving.trigger(Q, resolver=lambda request: Status.NEW)
    def book(delivery: Delivery) -> None:
        ran.append(delivery.attempt)

    with resolving:
        wait_until(lambda: state(history) is State.COMPLETED)
    assert ran == [4]


@pytest.mark.slow
@pytest.mark.rule("TR-34")
def test_decided_message_waits_for_free_handler(backend: ScriptedBackend, history: DocumentHistory) -> None:
    proceed, ran = threading.Event(), list[str]()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    def book(body: str) -> None:
        ran.append(body)
        assert proceed.wait(60)

    park(history)
    with worker:
        backend.deliver(Q, "first")
        wait_until(lambda: ran == ["first"])
        history.decide(Q, "1", Status.NEW, "ada")
        wait_until(lambda: bool(worker.triggers[Q].pipeline._parts.decided))
        assert ran == ["first"]
        proceed.set()
        wait_until(lambda: state(history) is State.COMPLETED)
    assert ran == ["first", "tea"]
    assert [settlement.outcome.verb for settlement in backend.settlements] == [Verb.ACCEPT]


@pytest.mark.slow
@pytest.mark.rule("TR-49")
def test_decided_message_runs_after_history_recovers(backend: ScriptedBackend, switchable: Callable[..., Any]) -> None:
    history = open_history("memory:")
    failing = switchable(history)
    ran: list[str] = []
    worker = Worker(backend.url, history=failing)

    @worker.trigger(Q, history_unavailable="run")
    def book(body: str) -> None:
        ran.append(body)

    park(history)
    failing.failing_command = Claim
    with worker:
        backend.deliver(Q, "other")
        wait_until(lambda: ran == ["other"])  # decided without the history
        history.decide(Q, "1", Status.NEW, "ada")
        failing.failing_command = None
        wait_until(lambda: state(history) is State.COMPLETED)
    assert ran == ["other", "tea"]


def test_unreadable_parked_message_is_reported_once_and_left_parked(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    worker = Worker(backend.url, history=history)
    worker.trigger(Q)(lambda: None)
    history.park(Q, "broken", token="parker", source="uuid", envelope=b"not one", reason="abandoned")
    park(history, "2")
    history.decide(Q, "broken", Status.NEW, "ada")
    history.decide(Q, "2", Status.NEW, "ada")
    with worker:
        wait_until(lambda: state(history, "2") is State.COMPLETED)
        history.exchange([])
    assert [event.name for event in events].count("parked_unreadable") == 1
    assert [parked_message.id for parked_message in history.decided(Q)] == ["broken"]


@pytest.mark.rule("TR-32")
def test_parked_messages_without_id_are_decided_separately(backend: ScriptedBackend, history: DocumentHistory) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    def book(body: str) -> None:
        ran.append(body)

    for body in ("a", "b"):
        history.park(
            Q,
            f"none:{body}",
            source="made-up",
            token=body,
            envelope=encode(PlainContent(kind=MessageKind.TEXT, body=body, message_id=None, destination=Q)),
            reason="resolver",
        )
    history.decide(Q, "none:b", Status.NEW, "ada")
    with worker:
        wait_until(lambda: history.lookup(Q, "none:b", source="made-up").state is State.COMPLETED)  # type: ignore[union-attr]
    assert ran == ["b"]
    assert [parked_message.id for parked_message in history.in_doubt(Q)] == ["none:a"]


def park_decided(history: DocumentHistory, count: int, decision: Status = Status.NEW) -> list[str]:
    ids = [f"{number:03}" for number in range(count)]
    for id_ in ids:
        park(history, id_, id_)
        history.decide(Q, id_, decision, "ada", source="uuid")
    return ids


@pytest.fixture
def polls(monkeypatch: pytest.MonkeyPatch, history: DocumentHistory) -> list[int]:
    """Use pages of four messages and no second timed poll, and return the limit of each poll."""
    limits, decided = list[int](), history.list_decided
    monkeypatch.setattr(parked, "POLL_INTERVAL", 3600.0)
    monkeypatch.setattr(parked, "POLL_LIMIT", 4)
    monkeypatch.setattr(history, "list_decided", lambda trigger, limit: limits.append(limit) or decided(trigger, limit=limit))
    return limits


@pytest.mark.rule("TR-34")
@pytest.mark.parametrize("settings", [{}, {"concurrency": 3}, {"concurrency": 3, "order_by": lambda message: "one key"}])
@pytest.mark.slow_except(2)
def test_decided_messages_run_page_after_page(
    backend: ScriptedBackend, history: DocumentHistory, polls: list[int], settings: dict[str, Any]
) -> None:
    ran, worker = list[str](), Worker(backend.url, history=history)

    @worker.trigger(Q, **settings)
    def book(body: str) -> None:
        ran.append(body)

    ids = park_decided(history, 20)
    with worker:
        wait_until(lambda: len(ran) == 20)
    assert (sorted(ran) if settings == {"concurrency": 3} else ran) == ids
    assert len(polls) <= 8
    assert max(polls) <= 20


@pytest.mark.rule("TR-34")
def test_decided_duplicates_behind_unreadable_messages_are_completed(
    backend: ScriptedBackend, history: DocumentHistory, polls: list[int]
) -> None:
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q)
    def book(body: str) -> None:
        raise AssertionError("it was decided to be a Duplicate")

    for id_ in "!#$%&":
        history.park(Q, id_, token="parker", source="uuid", envelope=b"damaged", reason="abandoned")
        history.decide(Q, id_, Status.NEW, "ada", source="uuid")
    ids = park_decided(history, 10, Status.DUPLICATE)
    with worker:
        wait_until(lambda: all(state(history, id_) is State.COMPLETED for id_ in ids))
    assert len(polls) <= 5


@pytest.mark.rule("TR-34")
def test_decided_and_new_messages_take_turns(backend: ScriptedBackend, history: DocumentHistory, polls: list[int]) -> None:
    ran, proceed, worker = list[str](), threading.Event(), Worker(backend.url, history=history)

    @worker.trigger(Q, prefetch=20)
    def book(body: str) -> None:
        assert proceed.wait(60)
        ran.append("N" if body == "new" else "d")

    park_decided(history, 14)
    with worker:
        backend.deliver(Q, ["new"] * 8)
        wait_until(lambda: worker.triggers[Q].pipeline._parts.intake.buffered == 8)
        proceed.set()
        wait_until(lambda: len(ran) == 22)
    assert "".join(ran) == "ddddNNNNddddNNNNdddddd"


@pytest.mark.rule("TR-34")
def test_decided_and_new_messages_run_once_if_a_commit_takes_every_delivered_message(history, polls):
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, transactions=True, commit_takes_delivered=True)) as backend:
        ran, worker = [], Worker(backend.url, history=history)

        @worker.trigger(Q, transacted=True)
        def book(body: str) -> None:
            ran.append(body)

        decided, new = park_decided(history, 14), [f"new {number}" for number in range(6)]
        backend.deliver(Q, new)
        with worker:
            wait_until(lambda: len(ran) >= 20)
    assert sorted(ran, key=lambda body: body in new) == decided + new


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, []),
        ({"concurrency": 2, "order_by": lambda message: int(message.text) % 2}, ["001", "003", "005", "007"]),
        ({"concurrency": 2}, ["001", "002", "003", "004", "005", "006", "007"]),
    ],
)
@pytest.mark.slow_except(2)
def test_decided_message_that_cannot_run_waits_for_timed_poll_and_keeps_its_order(
    backend: ScriptedBackend, history: DocumentHistory, polls: list[int], settings: dict[str, Any], expected: list[str]
) -> None:
    ran, worker = list[str](), Worker(backend.url, history=history)

    @worker.trigger(Q, **settings)
    def book(body: str) -> None:
        ran.append(body)

    ids = park_decided(history, 8)
    stale, decided = history.get(Q, "000"), history.list_decided
    token = history.exchange([Claim(trigger=Q, id="000", source="uuid", token="other", decided=True)])[0].token
    history.park(Q, "000", token=token, source="uuid", envelope=stale.envelope, reason="failed")
    history.list_decided = lambda trigger, limit: [stale, *decided(trigger, limit=limit - 1)]
    with worker:
        pipeline = worker.triggers[Q].pipeline
        wait_until(lambda: pipeline._parts.decided._released and len(ran) >= len(expected) and not pipeline.is_occupied)
        assert sorted(ran) == expected
        assert len(polls) <= 4
        history.decide(Q, "000", Status.NEW, "ada", source="uuid")
        pipeline.poll_decided()
        wait_until(lambda: len(ran) == 8)
    assert sorted(ran) == ids
    assert settings or ran == ids


@pytest.mark.rule("TR-34")
def test_two_workers_share_decided_messages_without_counting_duplicates(
    backend: ScriptedBackend, history: DocumentHistory, polls: list[int]
) -> None:
    ran, workers = list[str](), [Worker(backend.url, history=history) for _ in range(2)]
    both_run = threading.Barrier(4)
    for worker in workers:

        @worker.trigger(Q, concurrency=2)
        def book(body: str) -> None:
            if body < "004":
                both_run.wait(30)
            ran.append(body)

    ids = park_decided(history, 30)
    with workers[0], workers[1]:
        wait_until(lambda: len(ran) >= 30)
        assert [worker.triggers[Q].pipeline.counters.duplicate for worker in workers] == [0, 0]
    assert sorted(ran) == ids


@pytest.mark.rule("TR-59")
def test_suspended_trigger_applies_only_decisions_that_need_no_handler(backend, history, monkeypatch):
    monkeypatch.setattr(parked, "POLL_LIMIT", 2)
    monkeypatch.setattr(parked, "POLL_INTERVAL", 600)
    worker, ran = Worker(backend.url, history=history), []

    @worker.trigger(Q)
    def book(order: str):
        ran.append(order)

    with worker:
        trigger = worker.triggers[Q]
        trigger.suspend()
        wait_until(lambda: trigger.state == "suspended")
        for id_ in "123456":
            park(history, id_, id_)
            history.decide(Q, id_, Status.DUPLICATE if id_ == "6" else Status.NEW, "operator")
        trigger.pipeline.poll_decided()
        wait_until(lambda: state(history, "6") is State.COMPLETED)
        assert ran == []
        trigger.resume()
        wait_until(lambda: len(ran) == 5)
    assert ran == list("12345")


@pytest.mark.rule("TR-59")
def test_suspended_trigger_runs_a_complete_join_set(backend, tmp_path):
    worker, ran = Worker(backend.url, history=f"sqlite:{tmp_path}/history.db"), []

    def suspend_first(message):
        worker.triggers["ship"].suspend()
        return message.text

    @worker.join([Q, "phone"], "xor", activation=suspend_first, name="ship")
    def ship(order: str):
        ran.append(worker.triggers["ship"].state)

    with worker:
        backend.deliver(Q, "1")
        assert wait_until(lambda: ran) == ["suspended"]


@pytest.mark.rule("TR-34")
def test_decided_message_runs_only_in_a_worker_whose_selector_matches(history, caplog, monkeypatch):
    monkeypatch.setattr(parked_status, "UNTAKEN_AGE", 0.0)
    runs = []

    def worker_for(selector):
        worker = Worker(f"embedded:{history.namespace}", history=history)
        worker.trigger(Q, selector=selector)(lambda: runs.append(selector))
        return worker

    for id_ in ("1", "2"):
        park(history, id_)
        history.decide(Q, id_, "new", "ada", source="uuid")
    with worker_for("uuid = '2'"):
        wait_until(lambda: runs and "'1' waits for a worker whose selector matches" in caplog.text)
        with worker_for("uuid = '1'"):
            wait_until(lambda: not history.decided(Q) and len(runs) == 2)
    assert runs == ["uuid = '2'", "uuid = '1'"]


def record_starts(worker: Worker, ran: list[str]) -> None:
    @worker.trigger(Q)
    def book(order: str) -> None:
        ran.append(order[:3])


def park_large(history: DocumentHistory, count: int) -> list[str]:
    ids = [f"{number:03}" for number in range(count)]
    for id_ in ids:
        park(history, id_, id_ + "x" * SMALL_ENVELOPE_BYTES)
        history.decide(Q, id_, Status.NEW, "ada", source="uuid")
    return ids


@pytest.mark.rule("TR-34")
@pytest.mark.parametrize("order_by", [None, "body.missing", lambda message: message.text[3]], ids=["serial", "no key", "one key"])
@pytest.mark.slow_except(2)
def test_large_decided_messages_run_whole_and_wait_without_their_bodies(backend, history, order_by):
    ids, ran, held, started = park_large(history, 6), [], [], threading.Event()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, **({"order_by": order_by, "concurrency": 3} if order_by else {}))
    def book(message: Message) -> None:
        started.wait()
        decided = worker.triggers[Q].pipeline._parts.decided
        held.extend(arrival.content.body() for arrival in decided._decoded.copy().values())
        ran.append((message.text[:3], len(message.text)))

    with worker:
        started.set()
        wait_until(lambda: len(ran) == len(ids))
    assert (sorted(ran) if order_by == "body.missing" else ran) == [(id_, SMALL_ENVELOPE_BYTES + 3) for id_ in ids]
    assert isinstance(history, MemoryHistory) or not any(held)


@pytest.mark.rule("TR-34")
def test_failed_fetch_keeps_the_order_of_large_decided_messages(backend, history, monkeypatch):
    ids, ran, fetch, failures = park_large(history, 3), [], history.with_envelope, ["001"]

    def fail_once(listed):
        if listed.id in failures:
            failures.clear()
            raise HistoryUnavailableError("no answer")
        return fetch(listed)

    monkeypatch.setattr(history, "with_envelope", fail_once)
    worker = Worker(backend.url, history=history)
    record_starts(worker, ran)
    with worker:
        wait_until(lambda: len(ran) == len(ids))
    assert ran == ids


@pytest.mark.rule("TR-34")
def test_new_message_runs_between_large_decided_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(parked, "MAX_FETCHED_BYTES", 2 * SMALL_ENVELOPE_BYTES)
    url, ran = f"embedded:{tmp_path.name}", []
    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history, connect(url) as connection:
        ids = park_large(history, 20)
        connection.send(Q, "new")
        worker = Worker(url, history=history)
        record_starts(worker, ran)
        with worker:
            wait_until(lambda: len(ran) > len(ids))
    assert ran[-1] == ids[-1]
