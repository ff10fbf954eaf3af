"""Tests behaviour specific to the in-memory history: its injected clock and its background sweeper (TR-43, TR-44)."""

from __future__ import annotations

import gc
import threading
import time
import weakref

import pytest

from jmsclient.history import State
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.sweeper import MAX_INTERVAL, Sweeper
from jmsclient.testing import ManualClock
from tests.support.waiting import wait_until

TRIGGER = "orders"


@pytest.mark.rule("TR-43")
def test_leases_and_expiry_use_injected_clock() -> None:
    clock = ManualClock()
    with MemoryHistory(clock=clock) as history:
        history.claim(TRIGGER, "1", token="a", lease=60.0, history_ttl=86_400.0)
        clock.jump_wall(10_000)
        clock.advance(59.0)
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert (entry.lease_left, entry.started, entry.updated) == (1.0, 59.0, 59.0)
        clock.advance(1.0)
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.lease_alive is False
        clock.advance(86_400.0)
        assert history.lookup(TRIGGER, "1") is None


@pytest.mark.rule("TR-44")
def test_purge_expired_removes_and_counts_only_expired_entries() -> None:
    clock = ManualClock()
    with MemoryHistory(clock=clock) as history:
        for number in range(1500):
            history.claim(TRIGGER, str(number), history_ttl=5000.0 if number % 2 else 2000.0)
        history.park(TRIGGER, "parked", token="a", envelope=b"x", reason="r")
        clock.advance(500.0)
        assert history.purge_expired() == 0
        history._sweeper.close()
        clock.advance(2000.0)
        assert history.purge_expired() == 750
        assert history.statistics() == {"processing": 750, "in_doubt": 1}


def test_sweeper_removes_expired_entries_without_reads() -> None:
    clock = ManualClock()
    with MemoryHistory(clock=clock) as history:
        history.claim(TRIGGER, "1", lease=1.0, history_ttl=2.0)
        wait_until(lambda: clock.waiters == 1)
        clock.advance(1.5)
        time.sleep(0.02)
        assert len(history._records) == 1
        wait_until(lambda: clock.waiters == 1)
        clock.advance(1.0)
        wait_until(lambda: not history._records)
        assert history.claim(TRIGGER, "1").entry is None


@pytest.mark.rule("TR-44")
def test_sweep_interval_is_half_of_shortest_history_ttl() -> None:
    clock = ManualClock()
    with MemoryHistory(clock=clock) as history:
        history.claim(TRIGGER, "1", history_ttl=86_400.0)
        assert history._sweeper.interval == MAX_INTERVAL
        history.claim(TRIGGER, "2", history_ttl=30.0)
        assert history._sweeper.interval == 15.0


def sweepers() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "jmsclient-history-sweeper"}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["closed", "forgotten"])
def test_sweeper_stops_when_history_is_closed_or_collected(how: str) -> None:
    before = sweepers()  # sweepers of earlier tests, which may exit at any time
    history = MemoryHistory()
    history.claim(TRIGGER, "1")
    (sweeper,) = sweepers() - before
    if how == "closed":
        history.close()
    reference = weakref.ref(history)
    del history
    gc.collect()
    wait_until(lambda: reference() is None)  # the sweeper may briefly hold a reference to the history
    wait_until(lambda: not sweeper.is_alive())


def test_failed_sweep_is_retried(caplog: pytest.LogCaptureFixture) -> None:
    clock = ManualClock()
    swept = []

    class Store:
        def sweep(self) -> None:
            swept.append(1)
            if len(swept) == 1:
                raise OSError("no")

    store = Store()
    sweeper = Sweeper(clock, store.sweep)
    sweeper.watch(2.0)
    for times in (1, 2):
        wait_until(lambda: clock.waiters == 1)
        clock.advance(1.0)
        wait_until(lambda times=times: len(swept) == times)  # type: ignore[misc]
    sweeper.close()
    assert "will be retried" in caplog.text


def test_memory_history_is_not_durable_but_can_park() -> None:
    with MemoryHistory() as history:
        assert history.durable is False
        history.park(TRIGGER, "1", token="a", envelope=b"x", reason="r")
        entry = history.lookup(TRIGGER, "1")
        assert entry is not None
        assert entry.state is State.IN_DOUBT
