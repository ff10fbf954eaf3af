"""`batch_wait` applies only while a batch can still grow."""

import pytest

from jmsclient import Message, Worker
from tests.support.waiting import wait_until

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
