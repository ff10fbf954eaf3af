"""Tests that history_ttl bounds the size of a history under a steady stream of new ids, and that an expired id is New again."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from jmsclient.history import Claim, Complete, open_history
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock
from tests.support.servers.redis import RedisServer, retry_until
from tests.support.waiting import wait_until

TRIGGER = "orders"


def process_ids(history: MemoryHistory, first: int, number: int, *, lease: float, history_ttl: float) -> None:
    """Claim and complete `number` new ids, in groups of 100."""
    for start in range(first, first + number, 100):
        ids = [str(index) for index in range(start, min(start + 100, first + number))]
        history.exchange([Claim(trigger=TRIGGER, id=id_, token="a", lease=lease, history_ttl=history_ttl) for id_ in ids])
        history.exchange([Complete(trigger=TRIGGER, id=id_, token="a", history_ttl=history_ttl) for id_ in ids])


class SweepCountingHistory(MemoryHistory):
    sweeps = 0

    def purge_expired(self) -> int:
        removed = super().purge_expired()
        self.sweeps += 1
        return removed


def await_next_sweep(history: SweepCountingHistory, clock: ManualClock) -> None:
    """Advance by the sweeper's interval, but only while it waits: it pauses for much longer after a sweep that took a second."""
    wait_until(lambda: clock.waiters == 1)
    before = history.sweeps
    clock.advance(1.0)
    wait_until(lambda: history.sweeps > before)


def test_memory_history_size_is_bounded_by_history_ttl() -> None:
    clock = ManualClock()
    with SweepCountingHistory(clock=clock) as history:
        for second in range(10):
            process_ids(history, second * 1000, 1000, lease=1.0, history_ttl=2.0)
            assert len(history._records) <= 3000
            await_next_sweep(history, clock)
            assert len(history._records) <= 2000
        for _ in range(3):
            await_next_sweep(history, clock)
        assert not history._records
        assert history.claim(TRIGGER, "0").claimed


@pytest.mark.real
def test_redis_keeps_only_the_data_loss_marker_after_all_entries_expire(start_redis: Callable[..., RedisServer]) -> None:
    server = start_redis()
    ttl, rate = 0.5, 2000
    with open_history(server.url) as history:
        max_keys = 0
        for batch in range(20):
            began = time.monotonic()
            process_ids(history, batch * 200, 200, lease=0.2, history_ttl=ttl)
            retry_until(lambda due=began + 200 / rate: time.monotonic() >= due)
            max_keys = max(max_keys, server.execute("DBSIZE"))
        assert max_keys <= rate * (ttl + 1.0) + 200, "more than what a lifetime and the server's own sweep account for"
        retry_until(lambda: server.execute("KEYS", "*") == [b"jmsclient:mark"])
        assert history.claim(TRIGGER, "0").claimed


@pytest.mark.rule("TR-44")
def test_expired_entry_is_absent_before_sweep() -> None:
    clock = ManualClock()
    with MemoryHistory(clock=clock) as history:
        history._sweeper.close()
        history.complete(TRIGGER, "1", token="a", history_ttl=2.0)
        history.claim(TRIGGER, "2", token="a", lease=0.5, history_ttl=2.0)
        clock.advance(1.0)
        assert history.lookup(TRIGGER, "2") is not None  # the lease has expired, but the entry has not
        clock.advance(1.0)
        assert (history.lookup(TRIGGER, "1"), history.lookup(TRIGGER, "2"), len(history._records)) == (None, None, 2)
        assert history.claim(TRIGGER, "1").entry is None
        assert history.purge_expired() == 1
