"""Tests that messages buffered behind busy handlers are released after a while, without counting as a delivery, and that fetching
then resumes.
"""

from __future__ import annotations

import threading
from functools import partial

import pytest

from jmsclient import ConsumerOptions, Delivery, Worker
from jmsclient.events import Event
from jmsclient.testing import ScriptedBackend, TestBroker
from jmsclient.transport.capabilities import Capabilities
from jmsclient.worker.worker import config_of
from tests.support.waiting import TIMEOUT, wait_until

Q = "queue:///orders"


@pytest.mark.slow
@pytest.mark.rule("RA-13")
# With a concurrency of 1 the handler runs inline and the watchdog releases the messages.
@pytest.mark.parametrize("concurrency", [1, 2])
def test_idle_buffered_messages_are_released_and_fetching_resumes(
    events: list[Event], monkeypatch: pytest.MonkeyPatch, concurrency: int
) -> None:
    monkeypatch.setattr("jmsclient.jms.settings.destinations.ConsumerOptions", partial(ConsumerOptions, idle_timeout=0.2))
    proceed = threading.Event()
    counts: list[tuple[str, int]] = []
    slow, quick = Worker(history="memory:"), Worker(history="memory:")

    @slow.trigger(Q, prefetch=10, concurrency=concurrency)
    def hoard(body: str) -> None:
        assert proceed.wait(60)

    @quick.trigger(Q)
    def book(body: str, delivery: Delivery) -> None:
        counts.append((body, delivery.delivery_count))

    with TestBroker() as broker:
        config_of(slow).url = config_of(quick).url = broker.url
        with slow:
            for number in range(6):
                broker.send(Q, str(number))
            wait_until(lambda: slow.triggers[Q].pipeline._parts.intake.counters.delivered == concurrency)
            with quick:
                wait_until(lambda: len(counts) == 6 - concurrency)
                assert all(count == 1 for _, count in counts)
            proceed.set()
            broker.send(Q, "again")
            wait_until(lambda: slow.triggers[Q].counters["completed"] == concurrency + 1)
            assert broker.messages(Q) == []
    assert [event.name for event in events].count("idle") >= 1


def test_idle_event_names_the_key_as_a_cause(events, monkeypatch):
    monkeypatch.setattr("jmsclient.jms.settings.destinations.ConsumerOptions", partial(ConsumerOptions, idle_timeout=0.2))
    proceed, worker = threading.Event(), Worker(history="memory:")

    @worker.trigger(Q, concurrency=8, order_by="body.customer")
    def pay(refund: dict) -> None:
        assert proceed.wait(60)

    with TestBroker() as broker:
        config_of(worker).url = broker.url
        with worker:
            for _ in range(2):
                broker.send(Q, {"customer": 7})
            texts = wait_until(lambda: [event.text for event in events if event.name.endswith("idle")])
            proceed.set()
    assert "for a handler, or behind an earlier message with its key" in texts[0]


@pytest.mark.rule("RA-15")
def test_buffered_messages_are_released_after_half_of_the_brokers_hold_limit(events: list[Event]) -> None:
    proceed = threading.Event()
    worker = Worker(history="memory:")

    @worker.trigger(Q, prefetch=5, concurrency=2)
    def book(body: str) -> None:
        assert proceed.wait(60)

    capabilities = Capabilities(drain="yes", reject="dead_letter", release_without_count=True, hold_limit=0.4)
    with ScriptedBackend(capabilities=capabilities) as backend:
        config_of(worker).url = backend.url
        backend.deliver(Q, [str(number) for number in range(4)])
        with worker:
            wait_until(lambda: any(event.name == "hold_limit" for event in events))
            wait_until(lambda: len(backend.settlements) >= 2)
            proceed.set()
            wait_until(lambda: worker.triggers[Q].counters["completed"] == 4)
        assert backend.violations == []


@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.parametrize(("hold_limit", "batch_wait"), [(None, 40), (60, 600)])
def test_long_batch_wait_ends_before_its_messages_are_released(
    events, clock, with_manual_clock, concurrency, hold_limit, batch_wait
):
    batches = []
    capabilities = Capabilities(drain="yes", reject="dead_letter", release_without_count=True, hold_limit=hold_limit)
    with ScriptedBackend(capabilities=capabilities) as backend:
        worker = with_manual_clock(Worker(backend.url))

        @worker.trigger(Q, batch=2, batch_wait=batch_wait, concurrency=concurrency)
        def book(bodies: list[str]) -> None:
            batches.append(bodies)

        with worker:
            backend.deliver(Q, ["alone"])
            throttle = worker.triggers[Q].pipeline._parts.admission.throttle
            wait_until(lambda: throttle.wake_at == pytest.approx(clock.monotonic() + (27 if hold_limit else 40), abs=1))
            clock.advance(28 if hold_limit else 41)
            wait_until(lambda: batches == [["alone"]])
    assert not {"idle", "hold_limit"} & {event.name for event in events}


@pytest.mark.rule("RA-15")
@pytest.mark.parametrize(("batch_wait", "due"), [(600, 27), (5, 15)])
def test_only_the_hold_limit_counts_buffered_time_and_a_stop_ends_the_batch_wait(clock, with_manual_clock, batch_wait, due):
    start, batches = clock.monotonic(), []
    with ScriptedBackend(capabilities=Capabilities(drain="yes", reject="dead_letter", hold_limit=60)) as backend:
        worker = with_manual_clock(Worker(backend.url))

        @worker.trigger(Q, batch=2, batch_wait=batch_wait, prefetch=10)
        def book(bodies: list[str]) -> None:
            batches.append(bodies)
            clock.advance(10)

        backend.deliver(Q, ["a", "b", "alone"])
        with worker:
            throttle = worker.triggers[Q].pipeline._parts.admission.throttle
            wait_until(lambda: worker.triggers[Q].counters["completed"] == 2 and throttle.wake_at == pytest.approx(start + due))
    assert batches == [["a", "b"], ["alone"]]


@pytest.mark.rule("RA-16")
@pytest.mark.parametrize("is_taken", [False, True], ids=["counted_release", "read_ahead"])
def test_stop_runs_a_partial_batch_that_cannot_be_released_freely(is_taken):
    batches = []
    capabilities = Capabilities(drain="yes", reject="dead_letter", take_on_arrival=is_taken, release_without_count=is_taken)
    with ScriptedBackend(capabilities=capabilities) as backend:
        worker = Worker(backend.url)

        @worker.trigger(f"{Q}?readAheadAllowed=YES", name="t", non_persistent="read_ahead", batch=2, batch_wait=600)
        def book(bodies: list[str]) -> None:
            batches.append(bodies)

        with worker:
            backend.deliver(Q, ["alone"], persistent=not is_taken)
            wait_until(lambda: worker.triggers["t"].pipeline._parts.admission.throttle.wake_at)
            worker.stop(TIMEOUT)
    assert batches == [["alone"]]


@pytest.mark.rule("RA-9")
def test_trigger_with_a_slow_handler_prefetches_few_messages() -> None:
    """A slow worker must not prefetch most of the queue while another worker is idle."""
    proceed = threading.Event()
    done: list[str] = []
    slow, free = Worker(history="memory:"), Worker(history="memory:")

    @slow.trigger(Q)
    def wait(body: str) -> None:
        assert proceed.wait(60)

    @free.trigger(Q)
    def book(body: str) -> None:
        done.append(body)

    with TestBroker() as broker:
        config_of(slow).url = config_of(free).url = broker.url
        for number in range(12):
            broker.send(Q, str(number))
        with slow:
            wait_until(lambda: slow.triggers[Q].pipeline._parts.intake.counters.delivered == 1)
            with free:
                wait_until(lambda: len(done) == 10)
                proceed.set()


@pytest.mark.rule("RA-9")
def test_fast_handler_gets_full_prefetch_window() -> None:
    proceed, halfway = threading.Event(), threading.Event()
    ran: list[str] = []
    worker = Worker(history="memory:")

    @worker.trigger(Q)
    def book(body: str) -> None:
        if len(ran) == 50:
            halfway.set()
            assert proceed.wait(60)
        ran.append(body)

    with TestBroker() as broker:
        config_of(worker).url = broker.url
        for number in range(100):
            broker.send(Q, str(number))
        with worker:
            assert halfway.wait(30)
            wait_until(lambda: worker.triggers[Q].pipeline._parts.intake.buffered > 5)
            proceed.set()
            wait_until(lambda: len(ran) == 100)
