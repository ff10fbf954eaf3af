"""Tests that the failed messages of a serial batch are retried together."""

import time

import pytest

from jmsclient import Delivery, Message, Retry, TransientError, Worker
from jmsclient.history import open_history
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-57")

Q = "queue:///rows"
ROWS = list("abcd")


def send(backend, rows):
    backend.deliver(Q, [Message(row, properties={"uuid": row}) for row in rows])


@pytest.mark.parametrize("history", [None, "memory:"])
@pytest.mark.parametrize(
    ("settings", "delays", "gap"),
    [({"rate_limit": "40/s"}, None, 0.1), ({}, [0.05, 0.1, 0, 0.01], 0.1), ({"rate_limit": "400/s"}, [None, None, 0.1, None], 0.1)],
)
@pytest.mark.slow_except(1)
def test_batch_waits_for_its_longest_delay_and_for_the_rate_limit(backend, history, settings, delays, gap):
    worker, calls, times = Worker(backend.url, history=history), [], []

    @worker.trigger(Q, batch=4, batch_wait=30, retry=Retry(2, first=0.001), **settings)
    def store(rows: list[str], deliveries: list[Delivery]):
        times.append(time.monotonic())
        calls.append(rows)
        if len(calls) < 3:
            if delays is None:
                raise TransientError("503")
            for delivery, delay in zip(deliveries, delays, strict=False):
                delivery.fail(TransientError("429", retry_after=delay))

    with worker:
        sent_at = time.monotonic()
        send(backend, ROWS)
        wait_until(lambda: len(calls) >= 3)
    assert calls == [ROWS] * 3
    assert times[2] - sent_at > 1.6 * gap


@pytest.mark.parametrize(
    ("policy", "times", "second_call"), [("throw", 5, ROWS), ("suspend", 1, ROWS), ("throw", 1, ["a", "c", "d"])]
)
def test_batch_with_mixed_attempts_stays_in_order(backend, policy, times, second_call):
    history, calls = open_history("memory:"), []
    earlier = Worker(backend.url, history=history)

    @earlier.trigger(Q, on_retry_failure="suspend")
    def fail(row: str):
        raise TransientError("503")

    send(backend, "b")
    with earlier:
        wait_until(lambda: earlier.triggers[Q].state == "suspended")

    other_queue = "queue:///more"
    worker = Worker(backend.url, history=history)

    @worker.trigger(other_queue, name=Q, batch=4, batch_wait=30, retry=Retry(times, first=0.02), on_retry_failure=policy)
    def store(rows: list[str]):
        calls.append(rows)
        if len(calls) == 1:
            raise TransientError("503")

    backend.deliver(other_queue, [Message(row, properties={"uuid": row}) for row in ROWS])
    with worker:
        wait_until(lambda: worker.triggers[Q].resume() or len(calls) >= 2)
    assert calls == [ROWS, second_call]


def test_jitter_does_not_shorten_a_requested_delay(backend, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.pipeline.policy_runner.random", lambda: 1.0)
    worker, times = Worker(backend.url, history=None), []

    @worker.trigger(Q, batch=2, batch_wait=30, retry=Retry(1, first=0.001))
    def store(rows: list[str], deliveries: list[Delivery]):
        times.append(time.monotonic())
        if len(times) == 1:
            deliveries[0].fail(TransientError("503"))
            deliveries[1].fail(TransientError("429", retry_after=0.3))

    with worker:
        send(backend, "ab")
        wait_until(lambda: len(times) >= 2)
    assert times[1] - times[0] > 0.28
