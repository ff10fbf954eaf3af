"""The messages of a failed batch wait for their retry together."""

from itertools import count

import pytest

from jmsclient import Message, Retry, Worker
from tests.support.waiting import wait_until


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize("history", [None, "memory:"])
def test_batch_is_retried_whole_and_in_order_on_a_slow_machine(backend, clock, with_manual_clock, monkeypatch, history):
    draws, batches = count(), []

    def slow_random():
        clock.advance(0.002)
        return next(draws) % 4 / 4

    monkeypatch.setattr("jmsclient.trigger.pipeline.policy_runner.random", slow_random)
    worker = with_manual_clock(Worker(backend.url, history=history))

    @worker.trigger("rows", batch=4, batch_wait=60, retry=Retry(1, on=(OSError,), first=4))
    def store(rows: list[str]):
        batches.append("".join(rows))
        if len(batches) == 1:
            raise OSError("busy")

    backend.deliver("rows", [Message(row) for row in "abcd"])
    with worker:
        wait_until(lambda: batches)
        wait_until(lambda: len(batches) > 1 or clock.advance(0.1))
    assert batches == ["abcd", "abcd"]
