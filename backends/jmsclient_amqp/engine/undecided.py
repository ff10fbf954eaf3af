"""Which deliveries that were sent the peer has not decided yet: runs of numbers in order, each of one link.

Peers mostly decide from the oldest on, so the first run shrinks; one that decides in any other order costs a run a gap, and none
can decide a delivery twice. Pure.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Generic, NamedTuple, TypeVar

L = TypeVar("L")


class UnsettledRun(NamedTuple, Generic[L]):
    """Deliveries from `first` up to, and without, `stop`."""

    first: int
    stop: int
    link: L


class UnsettledDeliveries(Generic[L]):
    """The undecided deliveries of one session."""

    def __init__(self) -> None:
        self._runs: list[UnsettledRun[L]] = []

    def __len__(self) -> int:
        return sum(run.stop - run.first for run in self._runs)

    def add(self, first: int, count: int, link: L) -> None:
        """Deliveries were sent on a link; their numbers are higher than all that were added before."""
        runs = self._runs
        if runs and runs[-1].stop == first and runs[-1].link is link:
            runs[-1] = UnsettledRun(runs[-1].first, first + count, link)
        else:
            runs.append(UnsettledRun(first, first + count, link))

    def remove_range(self, first: int, stop: int) -> list[UnsettledRun[L]]:
        """The peer has decided about a range of numbers: take out, and return, what is undecided in it."""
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
        """Nobody will hear what becomes of what was sent on this link."""
        self._runs = [run for run in self._runs if run.link is not link]


def _stop(run: UnsettledRun[L]) -> int:
    return run.stop
