"""Tests that triggers continue after a lost connection, and handle each message exactly once if they have a history (TR-62)."""

from __future__ import annotations

import random
import threading
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from jmsclient import Delivery, Worker
from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, RequestTimeoutError, TransactionInDoubtError
from jmsclient.events import Event, subscribe
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.worker.worker import current_run
from tests.support.waiting import wait_until

SETTINGS = "initial_reconnect_delay=0.001&max_reconnect_delay=0.005"


def url_of(backend: ScriptedBackend, more: str = "") -> str:
    return f"failover:({backend.url})?{SETTINGS}{more}"


def transport_of(worker: Worker) -> Any:
    return current_run(worker).transport._first


def force_reconnect(backend: ScriptedBackend, worker: Worker) -> None:
    dead = transport_of(worker).present
    backend.lose_link()
    wait_until(lambda: transport_of(worker).present not in (None, dead))


def test_running_message_completes_after_reconnect_and_redelivery_is_duplicate(
    backend: ScriptedBackend, events: list[Event]
) -> None:
    ran: list[str] = []
    running, proceed = threading.Event(), threading.Event()
    worker = Worker(url_of(backend), history="memory:")

    @worker.trigger("Q", prefetch=10)
    def handle(text: str) -> None:
        ran.append(text)
        if len(ran) == 3:
            running.set()
            assert proceed.wait(60)

    backend.deliver("Q", [f"m{number}" for number in range(30)])
    with worker:
        assert running.wait(30)
        force_reconnect(backend, worker)
        proceed.set()
        wait_until(lambda: len(ran) == 30)
        (trigger,) = worker.triggers.values()
        wait_until(lambda: trigger.counters["duplicate"] == 1)
        wait_until(lambda: not backend.waiting("Q") and not backend.unsettled("Q"))
        assert trigger.running
    assert ran == [f"m{number}" for number in range(30)]
    assert not {event.name for event in events} & {"in_doubt", "delivery_limit"}
    assert backend.dead_letters == []


@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.timeout(60)
@pytest.mark.slow_except(1)
def test_each_message_runs_once_despite_many_reconnects(concurrency: int, backend: ScriptedBackend) -> None:
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    rng = random.Random(seed)
    ran: list[str] = []
    worker = Worker(url_of(backend), history="memory:")

    @worker.trigger("Q", prefetch=10, concurrency=concurrency)
    def handle(text: str) -> None:
        ran.append(text)

    sent: list[str] = []
    with worker:
        for number in range(60):
            fresh = [f"m{number}-{index}" for index in range(rng.randrange(1, 8))]
            sent += fresh
            # Compute the target before delivering, or it could count messages twice and never be reached.
            enough = len(ran) + rng.randrange(len(fresh))
            backend.deliver("Q", list(fresh))
            wait_until(lambda enough=enough: len(ran) >= enough)
            force_reconnect(backend, worker)
        wait_until(lambda: len(ran) >= len(sent))
        wait_until(lambda: not backend.waiting("Q") and not backend.unsettled("Q"))
    assert Counter(ran) == Counter(sent), seed
    assert backend.dead_letters == []


@pytest.mark.rule("TR-62")
@pytest.mark.timeout(60)
def test_transacted_trigger_sends_once_despite_many_reconnects(backend: ScriptedBackend) -> None:
    """A transaction that spans a reconnect is rolled back. The message is redelivered and is New."""
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    rng = random.Random(seed)
    ran: list[str] = []
    worker = Worker(url_of(backend), history="memory:")

    @worker.trigger("Q", prefetch=3, transacted=True, concurrency=2)
    def handle(text: str, delivery: Delivery) -> None:
        ran.append(text)
        delivery.send("R", text)

    sent: list[str] = []
    with worker:
        for number in range(40):
            fresh = [f"m{number}-{index}" for index in range(rng.randrange(1, 6))]
            sent += fresh
            # Compute the target before delivering, or it could count messages twice and never be reached.
            enough = len(ran) + rng.randrange(len(fresh))
            backend.deliver("Q", list(fresh))
            wait_until(lambda enough=enough: len(ran) >= enough)
            force_reconnect(backend, worker)
        wait_until(lambda: len(backend.waiting("R")) >= len(sent))
        wait_until(lambda: not backend.waiting("Q") and not backend.unsettled("Q"))
    assert Counter(content.body() for content in backend.waiting("R")) == Counter(sent), seed


@pytest.mark.rule("TR-62")
def test_connection_loss_between_receive_and_send_rolls_back(backend: ScriptedBackend) -> None:
    worker = Worker(url_of(backend), history="memory:")
    ran: list[int] = []

    @worker.trigger("Q", transacted=True)
    def handle(text: str, delivery: Delivery) -> None:
        ran.append(delivery.delivery_count)
        if len(ran) == 1:
            force_reconnect(backend, worker)
        delivery.send("R", text)

    backend.deliver("Q", "m")
    with worker:
        wait_until(lambda: len(backend.waiting("R")) == 1)
        wait_until(lambda: not backend.waiting("Q") and not backend.unsettled("Q"))
    assert ran == [1, 2]
    assert len(backend.waiting("R")) == 1


def test_in_doubt_commit_is_not_repeated_after_reconnect(backend: ScriptedBackend, events: list[Event]) -> None:
    worker = Worker(url_of(backend), history="memory:")

    @worker.trigger("Q", transacted=True, in_doubt="dead_letter")
    def handle(text: str, delivery: Delivery) -> None:
        delivery.send("R", text)

    backend.refuse_commits(TransactionInDoubtError("the link was lost"), applied=True)
    backend.deliver("Q", "m")
    with worker:
        wait_until(lambda: any(event.name == "commit_in_doubt" for event in events))
        backend.refuse_commits(None)
        force_reconnect(backend, worker)
        assert len(backend.waiting("R")) == 1


def test_worker_can_be_stopped_cleanly_during_a_broker_outage(backend: ScriptedBackend) -> None:
    ran: list[str] = []
    worker = Worker(url_of(backend), history="memory:", grace=5.0)
    before = set(threading.enumerate())

    @worker.trigger("Q")
    def handle(text: str) -> None:
        ran.append(text)

    with worker:
        backend.deliver("Q", "m")
        wait_until(lambda: ran)
        backend.refuse_connect(ConnectionLostError("nobody listens"))
        backend.lose_link()
        wait_until(lambda: transport_of(worker).present is None)
        report = worker.stop(20.0)
    assert report.clean
    wait_until(lambda: not [thread for thread in set(threading.enumerate()) - before if "reconnect" in thread.name])


def test_worker_fails_when_reconnect_attempts_are_exhausted(backend: ScriptedBackend) -> None:
    ran: list[str] = []
    worker = Worker(url_of(backend, "&max_reconnect_attempts=2"), history="memory:")

    @worker.trigger("Q")
    def handle(text: str) -> None:
        ran.append(text)
        backend.refuse_connect(ConnectionLostError("nobody listens"))
        backend.lose_link()

    backend.deliver("Q", "m")
    with pytest.raises(ConnectionLostError, match="2 attempts"):
        worker.run()
    assert ran == ["m"]


# -- the initial connection ------------------------------------------------------------------------------------------


def add_one_shot_trigger(worker: Worker) -> list[str]:
    """Add a trigger that stops the worker after one message, and return the list of bodies that it receives."""
    ran: list[str] = []

    @worker.trigger("Q")
    def handle(text: str) -> None:
        ran.append(text)
        worker.request_stop()

    return ran


def test_run_waits_for_initial_connection(backend: ScriptedBackend) -> None:
    worker = Worker(url_of(backend), history="memory:")
    ran = add_one_shot_trigger(worker)
    captured: list[Event] = []
    unsubscribe = subscribe(captured.append)
    backend.refuse_connect(ConnectionLostError("nobody listens"))
    backend.deliver("Q", "m")
    reports: list[Any] = []
    running = threading.Thread(target=lambda: reports.append(worker.run()))
    running.start()
    wait_until(lambda: [event for event in captured if event.name == "waiting"])
    backend.refuse_connect(RequestTimeoutError("no answer"))
    backend.refuse_connect(None)
    running.join(10.0)
    unsubscribe()
    assert not running.is_alive()
    assert ran == ["m"]
    assert reports[0].clean
    waits = [event for event in captured if event.name == "waiting"]
    assert len(waits) == 1, "the event should be emitted only once"
    assert "nobody listens" in waits[0].text


def test_stop_ends_wait_for_initial_connection(backend: ScriptedBackend) -> None:
    worker = Worker(f"failover:({backend.url})?initial_reconnect_delay=1000&max_reconnect_delay=1000", history="memory:")
    add_one_shot_trigger(worker)
    captured: list[str] = []
    unsubscribe = subscribe(lambda event: captured.append(event.name))
    backend.refuse_connect(ConnectionLostError("nobody listens"))
    reports: list[Any] = []
    running = threading.Thread(target=lambda: reports.append(worker.run()))
    running.start()
    wait_until(lambda: "waiting" in captured)
    worker.request_stop()
    running.join(10.0)
    unsubscribe()
    assert not running.is_alive()
    assert (reports[0].clean, reports[0].lines()) == (True, [])
    backend.refuse_connect(None)
    backend.deliver("Q", "m")
    assert worker.run().clean, "it can run again"


@pytest.mark.parametrize(
    ("parameters", "error", "expected_text"),
    [
        ("&max_reconnect_attempts=2", ConnectionLostError("nobody listens"), "3 attempts: nobody listens"),
        ("&reconnect=no", ConnectionLostError("nobody listens"), "^nobody listens"),
        ("", ConfigurationError("check the password"), "check the password"),
    ],
    ids=["tries used up", "not to be tried", "nothing that time mends"],
)
def test_initial_connection_error_is_raised_when_retrying_is_not_possible(
    backend: ScriptedBackend, parameters: str, error: JmsClientError, expected_text: str
) -> None:
    worker = Worker(url_of(backend, parameters), history="memory:")
    ran = add_one_shot_trigger(worker)
    before = set(threading.enumerate())
    backend.refuse_connect(error)
    with pytest.raises(type(error), match=expected_text):
        worker.run()
    with pytest.raises(type(error), match=str(error)):
        worker.start()
    assert ran == []
    new_threads = set(threading.enumerate()) - before
    assert [thread for thread in new_threads if "reconnect" in thread.name or "pipeline" in thread.name] == []


# -- failover to another broker product ------------------------------------------------------------------------------


@pytest.mark.slow
def test_delayed_release_is_not_used_after_failover_to_a_provider_that_does_not_support_it() -> None:
    """The trigger uses the capabilities of the current provider and not those of the first provider (TR-67)."""
    seen: list[str] = []
    with (
        ScriptedBackend(replace(DEFAULT_CAPABILITIES, delayed_release=True)) as first,
        ScriptedBackend(replace(DEFAULT_CAPABILITIES, delayed_release=False)) as second,
    ):
        worker = Worker(f"failover:({first.url},{second.url})?{SETTINGS}")

        @worker.trigger("Q", in_doubt="redeliver", error_destination="E", max_deliveries=4, on_error="acknowledge")
        def handle(text: str) -> None:
            seen.append(text)

        with worker:
            first.deliver("Q", "a", 2)
            wait_until(lambda: [settlement for settlement in first.settlements if settlement.outcome.back_off])
            first.refuse_connect(ConnectionLostError("gone"))
            first.lose_link()
            wait_until(lambda: transport_of(worker).present is not None and not transport_of(worker).capabilities.delayed_release)
            second.deliver("Q", "b", 2)
            wait_until(lambda: second.settlements)
            assert not [settled for settled in second.settlements if settled.outcome.back_off]
        assert (first.violations, second.violations) == ([], [])
    assert seen == []
