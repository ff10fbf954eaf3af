"""Tests that a trigger uses no CPU time while it waits for its `rate_limit`."""

import pytest

from jmsclient import Worker
from jmsclient.testing.manual_clock import ManualWakeup
from tests.support.waiting import wait_until

INTERVAL = 60 / 75


def test_rate_limited_trigger_sleeps_until_its_next_permit(backend, clock, with_manual_clock, monkeypatch):
    worker, ran, sleeps, wait = with_manual_clock(Worker(backend.url)), [], [], ManualWakeup.wait

    def recording_wait(wakeup, timeout=None):
        sleeps.append(timeout)
        return wait(wakeup, timeout)

    @worker.trigger("orders", rate_limit="75/m")
    def book(order: str):
        ran.append(order)

    monkeypatch.setattr(ManualWakeup, "wait", recording_wait)
    backend.deliver("orders", ["tea", "rum"])
    with worker:
        wait_until(lambda: ran and pytest.approx(INTERVAL, rel=0.2) in sleeps, message="The trigger never sleeps.")
        assert ran == ["tea"]
        wait_until(lambda: len(ran) == 2 or clock.advance(0.1))
