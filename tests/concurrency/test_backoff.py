"""Exponential backoff delays."""

import pytest

from jmsclient.concurrency.backoff import backoff_delay, next_delay


def test_delay_doubles_up_to_the_limit():
    assert [backoff_delay(attempt, 0.1, 1.0) for attempt in range(1, 7)] == [0.1, 0.2, 0.4, 0.8, 1.0, 1.0]


def test_next_delay_and_backoff_delay_give_the_same_schedule():
    delay = 0.0
    for attempt in range(1, 2000):
        delay = next_delay(delay, 0.02, 30.0)
        assert delay == backoff_delay(attempt, 0.02, 30.0)


@pytest.mark.parametrize("attempt", [1025, 2**31, 2**63])
@pytest.mark.parametrize(("first", "factor", "expected"), [(1, 2, 60.0), (0.5, 1.5, 60.0), (0, 2, 0.0), (3, 1, 3.0)])
def test_large_attempt_number_does_not_overflow(attempt, first, factor, expected):
    assert backoff_delay(attempt, first, 60, factor) == expected
