"""Tests the estimates of a history's size, and the warning about `maxmemory`."""

from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from jmsclient.history import Claim, CommandBatch, Complete, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.redis import size


def complete(history, count, history_ttl):
    ids = [f"{history_ttl}-{number}" for number in range(count)]
    key = {"trigger": "orders", "id": "", "token": "", "history_ttl": history_ttl}
    history.begin([CommandBatch(command, ids, ids) for command in (Claim(**key), Complete(**key))]).replies()


def test_projection_keeps_the_current_rate_for_each_ids_ttl(history):
    if isinstance(history, MemoryHistory):
        assert history.size() is None
        return
    assert (history.size().ids, history.size().projected_bytes) == (0, 0)
    complete(history, 20, 1000)
    complete(history, 20, 3000)
    history.park("orders", "parked", token="a", envelope=b"x", reason="r")
    estimate = history.size()
    assert estimate.ids == 41
    assert estimate.bytes > 41 * 30
    assert 40 / 60 <= estimate.ids_per_second <= 40
    assert 30 < estimate.projected_bytes / (estimate.ids_per_second * 2000) < 2000


@pytest.mark.real
@pytest.mark.parametrize("compact", ["no", "yes"])
def test_sampled_estimate_matches_the_servers_memory(start_redis, monkeypatch, compact):
    monkeypatch.setattr(size, "SAMPLED_ENTRIES", 1000)
    monkeypatch.setattr(size, "SAMPLED_BUCKETS", 1000)
    server = start_redis()

    def used_memory():
        return int(server.execute("INFO", "memory").partition(b"used_memory:")[2].split()[0])

    def fill(numbers):
        with open_history(f"{server.url}?compact={compact}", operation_timeout=30) as history:
            for number in numbers:
                complete(history, 500, 1000 + number)
            return history.size()

    small, before = fill([0]), used_memory()
    large = fill(range(1, 20))
    assert large.ids == pytest.approx(10_000, rel=0.1)
    assert large.bytes - small.bytes == pytest.approx(used_memory() - before, rel=0.3)


@pytest.mark.real
@pytest.mark.parametrize(
    ("maxmemory", "query", "workers", "warns"),
    [("50mb", "", 1, False), ("50mb", "", 2, True), ("50mb", "?compact=yes", 2, False), ("0", "", 2, False)],
)
def test_worker_warns_once_if_the_rate_of_all_workers_will_exceed_maxmemory(
    start_redis, monkeypatch, events, maxmemory, query, workers, warns
):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(size, "time", clock)
    url = start_redis("--maxmemory", maxmemory).url + query
    with ExitStack() as stack:
        histories = [stack.enter_context(open_history(url, namespace=str(number))) for number in range(workers)]
        for _ in range(3):
            clock.now += 10
            for history in histories:
                complete(history, 10, 100_000 + clock.now)
                history.decided("orders")
    warnings = [event.fields["projected_bytes"] for event in events if event.name == "history_outgrows_memory"]
    assert warnings == [pytest.approx(2 * 100_000 * size.FULL_BYTES, rel=0.01)] * (workers * warns)
