"""Calculates exponential backoff delays, in seconds. Pure logic: the caller adds any jitter and does the waiting."""

from __future__ import annotations

import math


def backoff_delay(attempt: int, first: float, longest: float, factor: float = 2.0) -> float:
    """Return the delay before retry number `attempt`, which starts at 1 and may be arbitrarily large."""
    try:
        return float(min(first * math.pow(factor, attempt - 1), longest))
    except OverflowError:
        return float(longest if first else 0.0)


def next_delay(previous: float, first: float, longest: float) -> float:
    """Return the delay that follows `previous`, for a caller that does not count attempts. A `previous` of 0 starts at `first`."""
    return min(2 * previous or first, longest)
