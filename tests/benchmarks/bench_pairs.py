"""Measures a benchmark and its baseline in interleaved pairs, and checks their ratio against a target.

An absolute rate depends mostly on the machine. The ratio of two rates that are measured alternately depends mostly on the code.
"""

from __future__ import annotations

import gc
import math
import statistics
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import Any

PAIRS = 9
MIN_PASSING_PAIRS = 6  # out of PAIRS


class BenchmarkSkipped(Exception):  # noqa: N818  # a skip is not an error
    """Raised if a ratio cannot be measured on this machine. The message gives the reason."""


def require_proton() -> None:
    """Raise BenchmarkSkipped if python-qpid-proton is not installed."""
    if find_spec("proton") is None:
        raise BenchmarkSkipped("python-qpid-proton is not installed; it is compiled by: .venv/bin/pip install -e '.[peers]'")


@dataclass(frozen=True, kw_only=True, slots=True)
class Size:
    """The size of a run. `messages` is the count per measurement. `few` and `many` are the backlog sizes of growth benchmarks."""

    messages: int = 50_000
    few: int = 1_000
    many: int = 1_000_000


QUICK = Size(messages=200, few=50, many=500)
"""The size for smoke tests. Its results are meaningless."""

Measurement = Callable[[Size], float]
Timer = Callable[[], float]


@dataclass(frozen=True, kw_only=True, slots=True)
class Ratio:
    """One benchmark: the value of `ours` divided by `theirs`, or `ours` alone if there is no baseline.

    `better` is "higher" or "lower". A ratio without a `target` is informational. Slow benchmarks set fewer `pairs`.
    """

    name: str
    ours: Measurement
    theirs: Measurement | None = None
    target: float | None = None
    better: str = "higher"
    unit: str = "messages/s"
    pairs: int = PAIRS
    about: dict[str, Any] = field(default_factory=dict)

    def reaches(self, value: float) -> bool:
        """Return whether a value meets the target."""
        return self.target is None or (value >= self.target if self.better == "higher" else value <= self.target)


def measure(ratio: Ratio, size: Size, pairs: int | None) -> dict[str, Any]:
    """Measure a ratio and return its line for bench.jsonl.

    The two sides alternate in going first, so that drift in the machine's speed affects both. The ratio passes if the median and at
    least six of nine pairs meet the target. `pairs` replaces the ratio's own number, unless the ratio is measured only once.
    """
    theirs = ratio.theirs
    for side in (ratio.ours, theirs):
        if side is not None and ratio.pairs == PAIRS:
            side(size)  # warm-up run, not counted
    results: list[tuple[float, float]] = []
    for number in range(pairs if pairs and ratio.pairs > 1 else ratio.pairs):
        if theirs is None:
            results.append((ratio.ours(size), 1.0))
        elif number % 2:
            second = theirs(size)
            results.append((ratio.ours(size), second))
        else:
            results.append((ratio.ours(size), theirs(size)))
    ratios = [quotient(ours, other) for ours, other in results]
    median = statistics.median(ratios)
    return {
        "name": ratio.name,
        "ratio": round(median, 3),
        "target": ratio.target,
        "better": ratio.better,
        "passed": ratio.reaches(median) and sum(map(ratio.reaches, ratios)) >= MIN_PASSING_PAIRS / PAIRS * len(ratios),
        "low": round(min(ratios), 3),
        "high": round(max(ratios), 3),
        "pairs": [[float(f"{value:.4g}") for value in pair] for pair in results],
        "unit": ratio.unit,
        "messages": size.messages,
        **ratio.about,
    }


def quotient(ours: float, theirs: float) -> float:
    """Divide two measurements. A count can be zero on either side."""
    return ours / theirs if theirs else math.inf if ours else 1.0


def between_threads(produce: Callable[[], None], consume: Callable[[], None], timer: Timer = time.perf_counter) -> float:
    """Run `produce` and `consume` on two threads, and return the seconds on `timer` until both finish.

    Neither runs on the main thread, because calls on the main thread delegate their work to other threads.
    """
    threads = [threading.Thread(target=consume, name="bench-consumer"), threading.Thread(target=produce, name="bench-producer")]
    gc.collect()
    started = timer()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return timer() - started


def run_in_thread(call: Callable[[], float]) -> float:
    """Run `call` on a new thread and return its result."""
    results: list[float] = []
    thread = threading.Thread(target=lambda: results.append(call()), name="bench-thread")
    gc.collect()
    thread.start()
    thread.join()
    return results[0]
