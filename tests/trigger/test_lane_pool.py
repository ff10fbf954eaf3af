"""On a provider that behaves like a JMS client, a transacted trigger opens its lanes on demand and closes idle ones (TR-62)."""

import threading
import time
from dataclasses import replace

import pytest

from jmsclient import JmsClientError, Worker
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.testing.scripted.links import ScriptedReceiver
from jmsclient.testing.scripted.session import ScriptedSession
from jmsclient.trigger import lane, lane_pool, running
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until

Q = "queue:///orders"
JMS = replace(DEFAULT_CAPABILITIES, transactions=True, commit_takes_delivered=True, prefetch_by_default=False)
CONCURRENCY = 4


class Shop:
    """A worker whose handlers block until `proceed` is set."""

    def __init__(self, backend):
        self.worker, self.proceed, self.started = Worker(backend.url, history="memory:"), threading.Event(), []
        self.deliver = lambda count: [backend.deliver(Q, str(number)) for number in range(count)]

        @self.worker.trigger(Q, transacted=True, concurrency=CONCURRENCY)
        def book(order: str):
            self.started.append(order)
            assert self.proceed.wait(30)

    @property
    def trigger(self):
        return self.worker.triggers[Q]

    @property
    def lanes(self):
        return len(self.trigger._lanes)


@pytest.fixture
def shop(monkeypatch):
    monkeypatch.setattr(lane_pool, "IDLE_TIMEOUT", 0.02)
    monkeypatch.setattr(lane_pool, "CLOSE_INTERVAL", 0.005)
    with ScriptedBackend(JMS) as backend:
        shop = Shop(backend)
        with shop.worker:
            yield shop
            shop.proceed.set()


def test_lanes_scale_with_load_and_keep_their_counters(shop, monkeypatch):
    for burst in (1, 2):
        assert shop.lanes == 1
        with monkeypatch.context() as patch:
            # A lane that stopped during the burst could release a message, which would then be fetched twice.
            patch.setattr(lane_pool.LanePool, "_stop_surplus", lambda _: None)
            shop.proceed.clear()
            shop.deliver(10)
            wait_until(lambda: shop.trigger.calls == CONCURRENCY)
            assert shop.lanes == CONCURRENCY
            shop.proceed.set()
            wait_until(lambda burst=burst: shop.trigger.counters["completed"] == 10 * burst)
        wait_until(lambda: shop.lanes == 1)
    assert (len(shop.started), shop.trigger.buffer["fetched"], shop.trigger.running) == (20, 20, True)


@pytest.mark.parametrize("halt", [lambda shop: shop.worker.stop(0), lambda shop: shop.trigger.disable(0)], ids=["stop", "disable"])
def test_only_one_lane_waits_long_for_an_unresponsive_broker(monkeypatch, halt):
    close, waits = ScriptedSession.close, []

    def close_at_the_deadline(session, deadline):
        if session.transaction is not None and session.transport in backend._transports:  # not a session of an earlier test
            waits.append(max(0, deadline - time.monotonic()))
            time.sleep(waits[-1])
        close(session, None)

    monkeypatch.setattr(lane, "CLOSE_TIMEOUT", 0.2)
    monkeypatch.setattr(lane, "SHORT_CLOSE_TIMEOUT", 0.01)
    monkeypatch.setattr(ScriptedSession, "close", close_at_the_deadline)
    with ScriptedBackend(JMS) as backend, (shop := Shop(backend)).worker:
        shop.deliver(CONCURRENCY)
        wait_until(lambda: len(shop.started) == CONCURRENCY)
        halt(shop)
        shop.proceed.set()
    assert len(waits) == CONCURRENCY
    assert max(waits[1:]) <= 0.01


@pytest.mark.parametrize("state", ["enabled", "suspended"])
def test_all_lanes_open_without_a_message_if_the_broker_needs_their_consumers(monkeypatch, state):
    changes = []
    monkeypatch.setattr(ScriptedReceiver, "keeps_groups", True)
    monkeypatch.setattr(ScriptedReceiver, "set_suspended", lambda _, is_suspended: changes.append(is_suspended))
    with ScriptedBackend(JMS) as backend:
        shop = Shop(backend)
        config_of(shop.worker).initial_states = {Q: state}
        with shop.worker:
            if state == "suspended":
                shop.trigger.resume()
            wait_until(lambda: shop.lanes == CONCURRENCY)
    assert changes == ([True, False] if state == "suspended" else [])


def test_one_idle_lane_stays_open_in_addition_to_the_busy_lanes(shop):
    shop.deliver(2)
    wait_until(lambda: len(shop.started) == 2 and shop.lanes == 3)


def test_suspended_trigger_closes_spare_lanes_and_resumes(shop):
    shop.deliver(10)
    wait_until(lambda: len(shop.started) == CONCURRENCY)
    shop.trigger.suspend()
    wait_until(lambda: all(pipeline.suspended for pipeline in shop.trigger.pipelines))
    shop.proceed.set()
    wait_until(lambda: shop.lanes == 1)
    assert (shop.trigger.state, len(shop.started)) == ("suspended", CONCURRENCY)
    shop.trigger.resume()
    wait_until(lambda: len(shop.started) == 10 and shop.trigger.state == "enabled")


@pytest.mark.parametrize(
    "halt", [lambda trigger: trigger.suspend(), lambda trigger: trigger.disable(0)], ids=["suspend", "disable"]
)
def test_lane_opened_during_suspend_or_disable_is_discarded(shop, monkeypatch, halt):
    discarded = threading.Event()

    class LateLane(running.Lane):
        def __init__(self, *arguments, **settings):
            halt(shop.trigger)
            super().__init__(*arguments, **settings)

        def discard(self):
            super().discard()
            discarded.set()

    monkeypatch.setattr(running, "Lane", LateLane)
    shop.deliver(5)
    assert discarded.wait(30)
    assert (shop.lanes, set(shop.started) - {"0"}) == (1, set())


def test_failure_to_open_lane_is_reported_and_retried(shop, monkeypatch, events):
    def refuse(*_, **__):
        raise JmsClientError("no room")

    with monkeypatch.context() as patch:
        patch.setattr(running, "Lane", refuse)
        shop.deliver(2)
        wait_until(lambda: any(event.name == "concurrency_limited" for event in events))
    wait_until(lambda: len(shop.started) == 2)
