"""A trigger that fails to start leaves no thread behind."""

import threading

import pytest

from jmsclient import Delivery, Worker
from jmsclient.errors import RequestTimeoutError
from jmsclient.trigger.lane_pool import LanePool
from tests.support.waiting import wait_until


def test_join_that_fails_to_start_leaves_no_thread_running(backend, monkeypatch):
    real, worker = LanePool.open, Worker(backend.url, history="memory:")

    def open_only_the_first(pool):
        if backend.waiting("out"):
            raise RequestTimeoutError("no answer")
        real(pool)
        wait_until(lambda: backend.waiting("out"))

    @worker.join(["orders", "payments"], "or", "order", name="half-open")
    def book(delivery: Delivery):
        delivery.send("out", "invoice")

    monkeypatch.setattr(LanePool, "open", open_only_the_first)
    backend.deliver("orders", "order")
    with pytest.raises(RequestTimeoutError):
        worker.start()
    wait_until(lambda: not [thread for thread in threading.enumerate() if "half-open" in thread.name])
