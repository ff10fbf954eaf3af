"""`batch_wait` applies only while a batch can still grow."""

import threading

import pytest

from jmsclient import Message, Worker
from tests.support.waiting import TIMEOUT, wait_until

BUFFER_BYTES = 100_000


@pytest.fixture
def batches():
    return []


@pytest.fixture
def worker_with(backend, batches, with_manual_clock, monkeypatch):
    monkeypatch.setenv("JMSCLIENT_DESTINATIONS__ROWS__BUFFER_BYTES", str(BUFFER_BYTES))

    def worker_with(**settings):
        worker = with_manual_clock(Worker(backend.url))

        @worker.trigger("rows", batch=10, batch_wait=5, **settings)
        def store(rows: list[bytes]):
            batches.append(list(map(len, rows)))

        return worker

    return worker_with


def rows(sizes):
    return [Message(bytes(size)) for size in sizes]


@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize("sizes", [[15_000] * 40, [10] * 12 + [40_000] + [10] * 87], ids=["all large", "one large"])
def test_backlog_runs_without_waiting_and_within_the_byte_limit(backend, worker_with, batches, sizes, concurrency):
    backend.deliver("rows", rows(sizes))
    with worker_with(concurrency=concurrency):
        wait_until(lambda: sum(map(len, batches)) > len(sizes) - 10)
    assert max(map(sum, batches)) <= BUFFER_BYTES


@pytest.mark.parametrize("size", [10, 15_000])
def test_light_traffic_gets_the_full_wait_and_the_next_burst_gets_none(backend, worker_with, batches, clock, size):
    with worker_with(prefetch=10) as worker:
        for count in (1, 2):
            backend.deliver("rows", rows([size]))
            wait_until(lambda count=count: worker.triggers["rows"].buffer["buffered"] == count)
            clock.advance(2)
        assert batches == []
        wait_until(lambda: batches or clock.advance(0.1))
        assert batches == [[size, size]]
        backend.deliver("rows", rows([10] * 40))
        wait_until(lambda: sum(map(len, batches)) > 32)


@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize(("running", "expected"), [(2, [2, 8]), (5, [5, 10])], ids=["no refill", "refill"])
def test_backlog_waits_for_a_running_call_only_if_its_end_refills_the_buffer(
    backend, with_manual_clock, clock, concurrency, running, expected
):
    worker, sizes = with_manual_clock(Worker(backend.url)), []

    @worker.trigger("rows", batch=10, batch_wait=5, prefetch=10, concurrency=concurrency)
    def store(batch: list[bytes]):
        sizes.append(len(batch))
        assert backlog_arrived.wait(TIMEOUT)

    backlog_arrived = threading.Event()
    backend.deliver("rows", rows([10] * running))
    with worker:
        wait_until(lambda: sizes or clock.advance(1))
        backend.deliver("rows", rows([10] * 30))
        wait_until(lambda: worker.triggers["rows"].buffer["fetched"] >= 10)
        backlog_arrived.set()
        wait_until(lambda: len(sizes) >= 3)
    assert sizes[:2] == expected
