"""Tests in-process retries: the history entry during the delay, attempt numbers, ordering, and stopping during the delay (TR-45,
TR-46, TR-57).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import Delivery, Message, Retry, Status, TransientError, Worker
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, State, open_history
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.recorded import verbs
from tests.support.waiting import wait_until

Q = "queue:///orders"


def message(text: str, uuid: str) -> Message:
    return Message(text, properties={"uuid": uuid})


@pytest.fixture
def history() -> DocumentHistory:
    return open_history("memory:")


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize("with_history", [True, False])
def test_transient_error_is_retried_before_the_message_is_settled(
    backend: ScriptedBackend, events: list[Event], with_history: bool
) -> None:
    history = open_history("memory:") if with_history else None
    attempts: list[int] = []
    fences: list[int] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(3, first=0.01, factor=1))
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        fences.append(delivery.fencing_token)
        assert backend.settlements == []
        if len(attempts) < 3:
            raise TransientError("busy")

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: len(backend.settlements) == 1)
        assert worker.triggers[Q].pipeline.counters.retrying == 2
    assert attempts == [1, 2, 3]
    assert verbs(backend) == [Verb.ACCEPT]
    assert [event.name for event in events].count("retrying") == 2
    if history is not None:
        assert fences == sorted(set(fences))  # the fencing token rises with every claim (TR-39)
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        assert (entry.state, entry.attempt) == (State.COMPLETED, 3)


@pytest.mark.rule("TR-57")
def test_history_entry_is_retrying_and_its_lease_is_renewed_during_the_retry_delay(
    backend: ScriptedBackend, with_manual_clock: Callable[[Worker], Worker], lease_history: Any, clock: ManualClock
) -> None:
    attempts: list[int] = []
    worker = with_manual_clock(Worker(backend.url, history=lease_history))

    @worker.trigger(Q, retry=Retry(1, first=600, factor=1), lease=30.0)
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        if delivery.attempt == 1:
            raise TransientError("busy")

    def state() -> Any:
        entry = lease_history.lookup(Q, "1", source="uuid")
        return entry and entry.state

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: state() is State.RETRYING)
        lease_history.advance_past_lease(30.0)
        entry = lease_history.lookup(Q, "1", source="uuid")
        assert (entry.state, entry.lease_alive, attempts) == (State.RETRYING, True, [1])
        clock.advance(900.0)  # the 600 s delay plus the maximum jitter
        wait_until(lambda: len(backend.settlements) == 1)
    assert attempts == [1, 2]


@pytest.mark.rule("TR-45")
def test_message_is_dead_lettered_after_retries_are_exhausted(backend: ScriptedBackend, history: DocumentHistory) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(2, first=0.01, factor=1), error_destination="queue:///errors")
    def book(body: str) -> None:
        ran.append(body)
        raise TransientError("never")

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: len(backend.settlements) == 1)
    assert ran == ["a"] * 3
    (copy,) = backend.waiting("queue:///errors")
    assert copy.properties()["JMS_jmsclient_error_type"] == "TransientError"
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert (entry.state, entry.outcome) == (State.COMPLETED, "dead_lettered")


@pytest.mark.rule("TR-45")
def test_non_transient_error_is_not_retried(backend: ScriptedBackend) -> None:
    ran: list[str] = []
    worker = Worker(backend.url)

    @worker.trigger(Q, retry=Retry(5, first=0.01, factor=1))
    def book(body: str) -> None:
        ran.append(body)
        raise ValueError("for good")

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: len(backend.settlements) == 1)
    assert ran == ["a"]
    assert verbs(backend) == [Verb.DEAD_LETTER]


@pytest.mark.rule("TR-57")
def test_retry_after_overrides_retry_interval(backend: ScriptedBackend) -> None:
    times: list[float] = []
    worker = Worker(backend.url)

    @worker.trigger(Q, retry=Retry(1, first=600, factor=1))
    def book(body: str) -> None:
        times.append(time.monotonic())
        if len(times) == 1:
            raise TransientError("soon", retry_after=0.05)

    with worker:
        backend.deliver(Q, "a")
        wait_until(lambda: len(backend.settlements) == 1)
    assert 0.04 <= times[1] - times[0] < 2.0


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize(("concurrency", "order"), [(1, ["first", "first", "second"]), (2, ["first", "second", "first"])])
def test_retry_delay_blocks_serial_trigger_but_not_concurrent_trigger(
    backend: ScriptedBackend, history: DocumentHistory, concurrency: int, order: list[str]
) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(1, first=0.2, factor=1), concurrency=concurrency)
    def book(body: str, delivery: Delivery) -> None:
        ran.append(body)
        if body == "first" and delivery.attempt == 1:
            raise TransientError("busy")

    with worker:
        backend.deliver(Q, [message("first", "1")])
        wait_until(lambda: ran == ["first"])
        backend.deliver(Q, [message("second", "2")])
        wait_until(lambda: len(backend.settlements) == 2)
    assert ran == order


@pytest.mark.rule("TR-57")
def test_messages_waiting_for_a_retry_do_not_occupy_a_handler_thread(backend: ScriptedBackend) -> None:
    ran: list[str] = []
    worker = Worker(backend.url)

    @worker.trigger(Q, retry=Retry(1, first=60, factor=1), concurrency=2, prefetch=10)
    def book(body: str) -> None:
        ran.append(body)
        if body.startswith("busy"):
            raise TransientError(body)

    with worker:
        backend.deliver(Q, ["busy 1", "busy 2", "busy 3", "a", "b", "c"])
        wait_until(lambda: len(backend.settlements) == 3)
        assert sorted(ran) == ["a", "b", "busy 1", "busy 2", "busy 3", "c"]


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize("with_history", [True, False])
def test_stop_interrupts_retry_delay_and_releases_message(backend: ScriptedBackend, with_history: bool) -> None:
    history = open_history("memory:") if with_history else None
    attempts: list[int] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(1, first=600, factor=1))
    def book(delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        if len(attempts) == 1:
            raise TransientError("busy")

    worker.start()
    backend.deliver(Q, message("a", "1"))
    wait_until(lambda: worker.triggers[Q].pipeline.counters.retrying == 1)
    started_at = time.monotonic()
    report = worker.stop(60.0)
    assert time.monotonic() - started_at < 30.0
    assert report.clean
    assert verbs(backend) == [Verb.RELEASE]  # a stop does not count towards the redelivery limit
    if history is None:
        return
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert (entry.state, entry.lease_alive) == (State.RETRYING, False)
    with worker:  # the message is New regardless of its delivery count (TR-46)
        wait_until(lambda: len(backend.settlements) == 2)
    assert attempts == [1, 2]
    assert verbs(backend) == [Verb.RELEASE, Verb.ACCEPT]


@pytest.mark.rule("TR-57")
def test_transient_error_during_stop_releases_message_immediately(backend: ScriptedBackend, history: DocumentHistory) -> None:
    started, proceed = threading.Event(), threading.Event()
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(1, first=600, factor=1))
    def book(body: str) -> None:
        started.set()
        assert proceed.wait(60)
        raise TransientError("busy")

    worker.start()
    backend.deliver(Q, message("a", "1"))
    assert started.wait(30)
    worker.request_stop(10.0)
    proceed.set()
    assert worker.stop(10.0).clean
    assert verbs(backend) == [Verb.RELEASE]  # a stop does not count towards the redelivery limit
    entry = history.lookup(Q, "1", source="uuid")
    assert entry is not None
    assert entry.state is State.RETRYING


@pytest.mark.rule("TR-39")
def test_message_is_released_if_another_worker_claims_it_during_the_retry_delay(
    backend: ScriptedBackend, history: DocumentHistory, events: list[Event]
) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, retry=Retry(1, first=0.1, factor=1), lease=30.0)
    def book(body: str) -> None:
        ran.append(body)
        raise TransientError("busy")

    with worker:
        backend.deliver(Q, message("a", "1"))
        wait_until(lambda: worker.triggers[Q].pipeline.counters.retrying == 1)
        entry = history.lookup(Q, "1", source="uuid")
        assert entry is not None
        history.release(Q, "1", source="uuid", token=entry.token, to=State.RETRYING)
        history.claim(Q, "1", source="uuid", token="somebody else")
        history.complete(Q, "1", source="uuid", token="somebody else")
        wait_until(lambda: len(backend.settlements) == 2)
    assert ran == ["a"]
    assert verbs(backend) == [Verb.RETRY, Verb.ACCEPT]  # the redelivery is accepted as a Duplicate
    assert "lease_lost" in [event.name for event in events]


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize("history", ["memory:", None])  # without a history, the message is released without a history call first
def test_serial_trigger_keeps_order_after_redelivery(backend: ScriptedBackend, history: str | None) -> None:
    ran: list[str] = []
    worker = Worker(backend.url, history=history)

    @worker.trigger(Q, prefetch=10, on_error="redeliver", resolver=lambda request: Status.NEW)
    def book(body: str) -> None:
        ran.append(body)
        if ran.count(body) == 1 and body in "14":
            raise ValueError("no")

    backend.deliver(Q, list("12345"))
    with worker:
        wait_until(lambda: len(ran) == 7)
    assert ran == ["1", "1", "2", "3", "4", "4", "5"]


@pytest.mark.rule("TR-62")
def test_prefetched_messages_are_shared_by_all_threads(backend: ScriptedBackend) -> None:
    """With 22 messages, 4 threads and a prefetch of 10, no message waits for the one blocked thread."""
    import threading

    slow = threading.Event()
    ran: dict[str, list[int]] = {}
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, concurrency=4, prefetch=10)
    def book(body: str) -> None:
        ran.setdefault(threading.current_thread().name, []).append(int(body))
        if body == "0":
            assert slow.wait(60)

    backend.deliver(Q, [str(number) for number in range(22)])
    with worker:
        wait_until(lambda: sum(map(len, ran.values())) == 22)  # all other messages run while one thread is blocked on the first
        slow.set()
        wait_until(lambda: len(backend.settlements) == 22)
    (busy,) = [numbers for numbers in ran.values() if 0 in numbers]
    assert busy == [0]
