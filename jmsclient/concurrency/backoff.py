"""Calculates exponential backoff delays, in seconds. The caller adds any jitter and does the waiting."""

from __future__ import annotations

import math


def backoff_delay(attempt: int, initial: float, maximum: float, factor: float = 2.0) -> float:
    """Return the delay before retry number `attempt`, which starts at 1 and may be arbitrarily large."""
    try:
        return float(min(initial * math.pow(factor, attempt - 1), maximum))
    except OverflowError:
        return float(maximum if initial else 0.0)


def next_delay(previous: float, initial: float, maximum: float) -> float:
    """Return the delay that follows `previous`, for a caller that does not count attempts. If `previous` is 0, use `initial`."""
    return min(2 * previous or initial, maximum)
