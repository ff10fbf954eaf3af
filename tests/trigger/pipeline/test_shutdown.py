"""The phases of a stop. TR-61."""

import asyncio
import threading

import pytest

from jmsclient import Message, Worker
from tests.support.recorded import named
from tests.support.waiting import TIMEOUT, wait_until


@pytest.mark.rule("TR-61")
def test_grace_period_can_end_before_the_lane_begins_to_stop(backend, events):
    worker, started = Worker(backend.url, history="memory:"), threading.Event()

    def stop_at_second(message: Message) -> str:
        if message.body == "second":  # this runs in the middle of the loop's iteration
            worker.request_stop(0)
        return message.body

    @worker.trigger("orders", concurrency=2, id_from=stop_at_second)
    async def book(order: str):
        started.set()
        await asyncio.sleep(TIMEOUT)

    with worker:
        backend.deliver("orders", "first")
        wait_until(started.is_set)
        backend.deliver("orders", "second")
        wait_until(lambda: named(events, "cancelled") or named(events, "pipeline_failed"))
    assert (named(events, "pipeline_failed"), len(backend.waiting("orders"))) == ([], 2)
