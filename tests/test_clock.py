"""Clocks, wakeups and timeouts (IF-1, IF-2)."""

from __future__ import annotations

import math
import threading
import time

import pytest

from jmsclient.clock import MAX_WAIT, SYSTEM_CLOCK, SystemWakeup, checked_timeout
from tests.support.waiting import TIMEOUT


@pytest.mark.rule("IF-1")
@pytest.mark.parametrize(
    ("timeout", "expected"),
    [
        (None, None),
        (0, 0.0),
        (0.5, 0.5),
        (3, 3.0),
        (math.inf, None),
        (MAX_WAIT * 2, None),
        (10**400, None),
    ],
    ids=["for_ever", "no_wait", "half", "whole", "infinite", "beyond", "any_size"],
)
def test_timeout_is_normalised_to_seconds_or_none(timeout: float | None, expected: float | None) -> None:
    assert checked_timeout(timeout) == expected


@pytest.mark.rule("IF-1")
@pytest.mark.parametrize("timeout", [-1, -0.001, math.nan, -math.inf, "1", True, b"1", [1]], ids=repr)
def test_invalid_timeout_raises_value_error_naming_the_value(timeout: object) -> None:
    with pytest.raises(ValueError, match="grace=") as caught:
        checked_timeout(timeout, "grace")  # type: ignore[arg-type]
    assert repr(timeout) in str(caught.value)


def test_deadline_is_monotonic_time_or_none_for_unlimited_timeout() -> None:
    deadline = SYSTEM_CLOCK.deadline(10.0)
    assert deadline is not None
    assert 9.0 < (SYSTEM_CLOCK.remaining(deadline) or 0.0) <= 10.0
    assert SYSTEM_CLOCK.deadline(None) is None
    assert SYSTEM_CLOCK.deadline(math.inf) is None
    assert SYSTEM_CLOCK.remaining(None) is None
    assert SYSTEM_CLOCK.remaining(SYSTEM_CLOCK.monotonic() - 5) == 0.0


def test_repeated_wakes_coalesce_into_one() -> None:
    wakeup = SystemWakeup()
    assert wakeup.wait(0) is False
    wakeup.wake()
    wakeup.wake()
    assert wakeup.wait(0) is True
    assert wakeup.wait(-5) is False


def test_wakeup_wait_returns_false_after_timeout() -> None:
    start = time.monotonic()
    assert SYSTEM_CLOCK.wakeup().wait(0.03) is False
    assert 0.025 <= time.monotonic() - start < TIMEOUT


def test_wake_unblocks_waiter_in_another_thread() -> None:
    wakeup = SYSTEM_CLOCK.wakeup()
    results: list[bool] = []
    thread = threading.Thread(target=lambda: results.append(wakeup.wait(math.inf)))
    thread.start()
    wakeup.wake()
    thread.join(5)
    assert results == [True]


def test_system_clock_reads_system_time() -> None:
    assert abs(SYSTEM_CLOCK.wall() - time.time()) < 5
    assert SYSTEM_CLOCK.monotonic() <= SYSTEM_CLOCK.monotonic()
