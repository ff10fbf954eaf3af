"""`ManualClock` moves only when a test advances it, and its waits time out only then (IF-1 to IF-3)."""

from __future__ import annotations

import threading

import pytest

from jmsclient.testing.manual_clock import ManualClock
from tests.support.waiting import wait_until


def wait_for_waiter(clock: ManualClock) -> None:
    wait_until(lambda: clock.waiters, message="no thread waits")


def test_clock_moves_only_when_advanced() -> None:
    clock = ManualClock(monotonic=5.0, wall=100.0)
    assert (clock.monotonic(), clock.wall()) == (5.0, 100.0)
    clock.advance(2.5)
    assert (clock.monotonic(), clock.wall()) == (7.5, 102.5)


@pytest.mark.rule("IF-2")
def test_wall_clock_jump_does_not_affect_deadlines() -> None:
    clock = ManualClock()
    before = clock.monotonic()
    deadline = clock.deadline(1.0)
    clock.jump_wall(-3600.0)
    assert clock.monotonic() == before
    assert clock.remaining(deadline) == 1.0


@pytest.mark.parametrize("seconds", [-1.0, float("nan")])
def test_advance_rejects_negative_and_nan_values(seconds: float) -> None:
    with pytest.raises(ValueError, match="advance"):
        ManualClock().advance(seconds)


def test_wait_times_out_exactly_at_its_deadline() -> None:
    clock = ManualClock()
    wakeup = clock.wakeup()
    results: list[bool] = []
    thread = threading.Thread(target=lambda: results.append(wakeup.wait(10.0)))
    thread.start()
    wait_for_waiter(clock)
    clock.advance(9.0)
    thread.join(0.05)
    assert thread.is_alive()
    clock.advance(1.0)
    thread.join(5)
    assert results == [False]
    assert clock.waiters == 0


@pytest.mark.parametrize("timeout", [None, 60.0, float("inf")], ids=["for_ever", "a_minute", "infinite"])
def test_wake_ends_the_wait(timeout: float | None) -> None:
    wakeup = ManualClock().wakeup()
    results: list[bool] = []
    thread = threading.Thread(target=lambda: results.append(wakeup.wait(timeout)))
    thread.start()
    wakeup.wake()
    thread.join(5)
    assert results == [True]


def test_wakes_before_the_wait_are_coalesced() -> None:
    wakeup = ManualClock().wakeup()
    wakeup.wake()
    wakeup.wake()
    assert wakeup.wait(0) is True
    assert wakeup.wait(0) is False
    assert wakeup.wait(-1) is False
