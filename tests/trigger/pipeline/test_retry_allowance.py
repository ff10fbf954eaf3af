"""One failing dependency neither stalls a trigger unnoticed nor gets its whole queue parked (TR-57)."""

import asyncio
import threading
from contextlib import ExitStack
from dataclasses import replace
from unittest.mock import Mock
from uuid import uuid4

import pytest

from jmsclient import Delivery, Retry, TransientError, Worker, connect
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.stop import WINDING_DOWN
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-57")


@pytest.fixture
def start(tmp_path):
    """Return a function that queues the bodies, starts a trigger with a durable history, and returns it."""
    url, workers = f"embedded:{uuid4().hex}", []

    def start(handler, bodies, *, history=f"sqlite:{tmp_path}/history.db", **settings):
        connection.create_session().create_producer("orders").send_many(bodies)
        workers.append(worker := Worker(url, history=history))
        worker.trigger("orders", name="t", **settings)(handler)
        worker.start()
        return worker.triggers["t"]

    with connect(url) as connection:
        yield start
        for worker in workers:
            worker.stop()


def notify(customer: str):
    if customer.startswith("down"):
        raise TransientError


def waiting(trigger):
    return sum(len(pipeline._parts.in_flight.awaiting_retry) for pipeline in trigger.pipelines)


LATER = Retry(5, first=600, ceiling=600)


@pytest.mark.parametrize("settings", [{"concurrency": 4}, {"ordered": False}, {"concurrency": 2, "transacted": True}])
def test_messages_pass_those_that_wait_for_a_retry(start, settings):
    trigger = start(notify, ["down"] * 25 + ["up"] * 30, retry=LATER, **settings)
    wait_until(lambda: trigger.counters["completed"] == 30 and waiting(trigger) == 25)
    assert trigger.standstills["retry"] is None


def test_standstill_begins_at_the_limit_and_ends_with_the_outage(backend, tmp_path, clock, with_manual_clock, events):
    is_up, worker = threading.Event(), with_manual_clock(Worker(backend.url, history=f"sqlite:{tmp_path}/history.db"))

    @worker.trigger("orders", name="t", concurrency=4, retry=Retry(5, first=4, factor=1))
    def call(customer: str):
        if not is_up.is_set():
            raise TransientError

    with worker:
        backend.deliver("queue:///orders", ["down"] * 50)
        trigger = worker.triggers["t"]
        wait_until(lambda: trigger.standstills["retry"] and waiting(trigger) == trigger.buffer["fetched"])
        standstill, count = trigger.standstills["retry"], waiting(trigger)
        assert 28 <= count <= 30
        assert "prefetch" in standstill.cause
        clock.advance(4)
        wait_until(lambda: trigger.counters["retrying"] == 2 * count and waiting(trigger) >= count)  # every first retry
        clock.advance(4)
        wait_until(lambda: trigger.counters["retrying"] == 2 * count + 10 and waiting(trigger) >= count)
        assert (trigger.standstills["retry"], trigger.buffer["fetched"]) == (standstill, count)
        assert [event.name for event in events].count("retries_fill_window") == 1
        is_up.set()
        clock.advance(4)
        wait_until(lambda: trigger.counters["completed"] >= 10)
        clock.advance(1)
        wait_until(lambda: trigger.counters["completed"] == 50 and trigger.standstills["retry"] is None)


@pytest.mark.parametrize("settings", [{"prefetch": 10}, {"history": "memory:"}, {"concurrency": 1}])
def test_other_triggers_have_no_allowance(start, settings):
    trigger = start(notify, ["down"], retry=LATER, **{"concurrency": 4, **settings})
    wait_until(lambda: waiting(trigger))
    assert trigger._first_lane.plan.sizing.allowance is None


def test_waiting_messages_are_exempt_only_within_the_byte_limit(start, tmp_path, monkeypatch):
    (file := tmp_path / "jmsclient.toml").write_text("[destinations.orders]\nbuffer_bytes = 35000")
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(file))
    trigger = start(notify, ["down" * 2500] * 30, concurrency=4, retry=LATER)
    wait_until(lambda: trigger.standstills["retry"] and waiting(trigger) == trigger.buffer["fetched"])
    assert waiting(trigger) <= 13


def test_waiting_messages_are_exempt_only_within_the_limit_of_the_connection(tmp_path):
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, max_unsettled=14)) as broker:
        worker = Worker(broker.url, history=f"sqlite:{tmp_path}/history.db")
        worker.trigger("orders", name="t", concurrency=4, retry=LATER)(notify)
        with worker:
            broker.deliver("queue:///orders", ["down"] * 40)
            trigger = worker.triggers["t"]
            wait_until(lambda: trigger.standstills["retry"] and waiting(trigger) == trigger.buffer["fetched"])
            assert 10 < waiting(trigger) <= 14


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("policy", ["suspend", "throw"])
@pytest.mark.slow_except(1)
def test_abandoned_call_suspends_only_a_trigger_that_suspends_on_failures(start, is_async, policy):
    answer = threading.Event()

    def charge(order: str):
        answer.wait(TIMEOUT)

    async def charge_async(order: str):
        await asyncio.to_thread(charge, order)

    try:
        trigger = start(charge_async if is_async else charge, list("123"), timeout=0.1, on_retry_failure=policy)
        if policy == "suspend":
            wait_until(lambda: trigger.state == "suspended" and trigger.pipeline.is_idle)
            assert (trigger.reason, trigger.counters["in_doubt"]) == ("retry_failure", 1)
            answer.set()
            trigger.resume()
            wait_until(lambda: trigger.counters["completed"] == 2)
        else:
            wait_until(lambda: trigger.counters["in_doubt"] == 3)
            assert trigger.reason is None
    finally:
        answer.set()


@pytest.fixture
def outage(tmp_path, with_manual_clock):
    """Return a function that starts a trigger whose window waits for `window_delay`, and that has two due retries beyond it.

    Those are second retries, unless `times` allows only one.
    """
    with ExitStack() as stack:

        def begin(clock, window_delay=600, times=5, **capabilities):
            broker = stack.enter_context(ScriptedBackend(replace(DEFAULT_CAPABILITIES, **capabilities)))
            worker, runs = with_manual_clock(Worker(broker.url, history=f"sqlite:{tmp_path}/history.db")), []
            punctual_retries = 1 if times > 1 else 0
            earlier_runs = 2 * (1 + punctual_retries)

            @worker.trigger("orders", name="t", concurrency=4, retry=Retry(times), on_error="acknowledge")
            def call(customer: str, delivery: Delivery):
                runs.append(customer)
                if customer == "beyond" and delivery.attempt <= punctual_retries:
                    raise TransientError(retry_after=0)
                if customer != "up":
                    raise TransientError(retry_after=window_delay if customer == "inside" else 1)

            def retries_after(seconds):
                clock.advance(seconds)
                for _ in range(3):  # a due retry starts within one whole iteration
                    trigger.pipeline.post((iterated := threading.Event()).set)
                    assert iterated.wait(TIMEOUT)
                    wait_until(lambda: waiting(trigger) == trigger.pipeline.active_messages)
                return runs.count("beyond") - earlier_runs

            trigger = stack.enter_context(worker).triggers["t"]
            broker.deliver("orders", ["inside"] * 10 + ["beyond"] * 2)
            wait_until(lambda: trigger.counters["retrying"] == 10 + earlier_runs and waiting(trigger) == 12)
            assert retries_after(2) == 0
            return broker, worker, retries_after

        yield begin


def test_success_ends_the_postponement(outage, clock):
    broker, worker, retries_after = outage(clock)
    broker.deliver("orders", "up")
    wait_until(lambda: worker.triggers["t"].counters["completed"])
    assert [retries_after(1), retries_after(2)] == [2, 2]


def test_quiet_period_ends_the_postponement(outage, clock):
    _, _, retries_after = outage(clock)
    assert [retries_after(27), retries_after(1)] == [0, 2]


def test_postponement_ends_before_the_hold_limit(outage, clock):
    _, _, retries_after = outage(clock, window_delay=9, hold_limit=40)
    assert [retries_after(7), retries_after(9), retries_after(2)] == [0, 0, 2]


def test_last_retry_waits_again_once_it_is_in_the_window(outage, clock):
    _, _, retries_after = outage(clock, window_delay=5, times=1)
    assert [retries_after(3), retries_after(0.5), retries_after(1)] == [0, 0, 2]


def test_earlier_retry_also_waits_again_once_it_is_in_the_window(outage, clock):
    _, _, retries_after = outage(clock, window_delay=5, times=3)
    assert [retries_after(3), retries_after(5), retries_after(5)] == [0, 0, 0]  # the window's messages use up their retries
    assert [retries_after(0.5), retries_after(1)] == [0, 2]


def test_first_retry_runs_on_time_behind_messages_that_wait_for_it(start):
    def store(body: str, delivery: Delivery):
        if body == "line":
            raise TransientError(retry_after=0.05)
        if delivery.attempt == 1:
            raise TransientError(retry_after=0.01)

    trigger = start(store, ["line"] * 12 + ["order"], concurrency=4, retry=Retry(10_000))
    wait_until(lambda: trigger.counters["completed"] == 1)
    assert trigger.counters["dead_lettered"] == 0


@pytest.mark.parametrize("is_free", [True, False])
def test_stop_does_not_wait_for_a_postponed_retry(outage, clock, is_free):
    broker, worker, _ = outage(clock, release_without_count=is_free)
    worker.stop()
    assert len(broker.waiting("orders")) == 12


def test_standstill_of_all_lanes_is_reported(start):
    trigger = start(notify, ["down"] * 60, retry=LATER, concurrency=2, transacted=True)
    wait_until(lambda: trigger.standstills["retry"])
    assert waiting(trigger) >= 36


@pytest.mark.rule("TR-67")
def test_waiting_copies_share_the_allowance_and_its_standstill(tmp_path):
    finish, runs = threading.Event(), []

    def export(job: str):
        runs.append(job)
        if job == "long":
            finish.wait(TIMEOUT)

    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, delayed_release=False)) as broker:
        worker = Worker(broker.url, history=f"sqlite:{tmp_path}/history.db")
        worker.trigger("orders", name="t", concurrency=4, id_from=lambda message: message.text)(export)
        with worker:
            trigger = worker.triggers["t"]
            broker.deliver("orders", ["long"] * 21 + ["short"])
            wait_until(lambda: "short" in runs)
            assert trigger.standstills["retry"] is None
            broker.deliver("orders", ["long"] * 20)
            wait_until(lambda: trigger.standstills["retry"])
            assert "running copy" in trigger.standstills["retry"].cause
            finish.set()
            wait_until(lambda: trigger.counters["duplicate"] == 40 and trigger.standstills["retry"] is None)
    assert sorted(runs) == ["long", "short"]


def test_wind_down_ends_the_postponement(outage, clock):
    _, worker, retries_after = outage(clock)
    worker.triggers["t"].pipeline._stop.phase = WINDING_DOWN
    assert retries_after(1) == 2


def test_parked_messages_take_no_place_in_the_window():
    items = [Mock(parked=parked) for parked in ("parked", None, None, None, "parked")]
    in_flight = Mock(running=dict(enumerate(items)), has_allowance=True)
    assert [item for item in items if InFlight.is_beyond(in_flight, item, 2)] == [items[3]]


def test_one_blocked_lane_is_no_standstill(start):
    trigger = start(notify, ["up"], concurrency=2, transacted=True)
    trigger.pipeline._parts.flow_control._lanes[0] = lambda: Mock(seconds=1)
    assert trigger.standstills["retry"] is None
