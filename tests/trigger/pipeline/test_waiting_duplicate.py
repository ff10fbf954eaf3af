"""A duplicate that arrives while its original runs in the same trigger is skipped as soon as the original ends."""

import threading
from uuid import uuid4

import pytest

from jmsclient import TriggerOptions, Worker, connect
from jmsclient.events import subscribe
from tests.support.waiting import TIMEOUT


@pytest.mark.parametrize(("concurrency", "copies"), [(4, 2), (2, 2), (8, 4)])
def test_duplicate_waits_only_for_its_original(concurrency, copies):
    url, booked = f"embedded:{uuid4().hex}", []
    worker = Worker(url, history="memory:")
    events = {"in_progress": threading.Semaphore(0), "duplicate": threading.Semaphore(0)}

    @worker.trigger("orders", concurrency=concurrency, lease=3600, options=TriggerOptions(in_progress_delay=600))
    def book(order: dict) -> None:
        booked.append(events["in_progress"].acquire(timeout=TIMEOUT))

    unsubscribe = subscribe(lambda event: events[event.name].release() if event.name in events else None)
    try:
        with connect(url) as connection:
            for _ in range(copies):
                connection.send("orders", {"id": 17}, properties={"uuid": "order-17"})
            with worker:
                assert all(events["duplicate"].acquire(timeout=TIMEOUT) for _ in range(copies - 1))
    finally:
        unsubscribe()
    assert booked == [True]
