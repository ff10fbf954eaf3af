"""Tracks the outgoing deliveries that have no outcome yet, as sorted runs of numbers that each belong to one link.

Peers usually settle the oldest deliveries first, which only shortens the first run. Settling out of order splits a run. A delivery
is removed with its first outcome, so it cannot be reported twice.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Generic, NamedTuple, TypeVar

L = TypeVar("L")


class UnsettledRun(NamedTuple, Generic[L]):
    """The deliveries in `range(first, stop)`, all sent on `link`."""

    first: int
    stop: int
    link: L


class UnsettledDeliveries(Generic[L]):
    """The outgoing deliveries of one session that have no outcome yet."""

    def __init__(self) -> None:
        self._runs: list[UnsettledRun[L]] = []

    def __len__(self) -> int:
        return sum(run.stop - run.first for run in self._runs)

    def add(self, first: int, count: int, link: L) -> None:
        """Add `count` deliveries that were sent on `link`. Their numbers must be higher than all numbers added before."""
        runs = self._runs
        if runs and runs[-1].stop == first and runs[-1].link is link:
            runs[-1] = UnsettledRun(runs[-1].first, first + count, link)
        else:
            runs.append(UnsettledRun(first, first + count, link))

    def remove_range(self, first: int, stop: int) -> list[UnsettledRun[L]]:
        """Remove and return the unsettled deliveries in `range(first, stop)`."""
        runs = self._runs
        begin = end = bisect_right(runs, first, key=_stop)
        removed: list[UnsettledRun[L]] = []
        remaining: list[UnsettledRun[L]] = []
        while end < len(runs) and runs[end].first < stop:
            run = runs[end]
            low, high = max(run.first, first), min(run.stop, stop)
            removed.append(UnsettledRun(low, high, run.link))
            if run.first < low:
                remaining.append(UnsettledRun(run.first, low, run.link))
            if high < run.stop:
                remaining.append(UnsettledRun(high, run.stop, run.link))
            end += 1
        runs[begin:end] = remaining
        return removed

    def remove_link(self, link: L) -> None:
        """Remove all deliveries that were sent on `link`."""
        self._runs = [run for run in self._runs if run.link is not link]


def _stop(run: UnsettledRun[L]) -> int:
    return run.stop
