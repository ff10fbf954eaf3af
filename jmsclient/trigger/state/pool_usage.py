"""Detects that timed-out jobs hold every thread of an event loop's thread pool.

No public attribute gives a pool's size. So an empty job, the *probe*, is submitted, and the pool is full while that job waits.
"""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any


class PoolUsage:
    """The unfinished jobs that one loop has given to one pool. Thread-safe, because readers take a copy."""

    def __init__(self) -> None:
        self.jobs: set[Future[Any]] = set()
        self.timed_out_at: dict[Future[Any], float] = {}
        """For each job that has outlived its handler or resolver call, the monotonic time of that call's timeout."""
        self._probe: Future[Any] | None = None
        self._probed_at = 0.0

    def add(self, job: Future[Any]) -> None:
        self.jobs.add(job)
        job.add_done_callback(self.jobs.discard)

    def mark_timed_out(self, job: Future[Any], now: float) -> None:
        self.timed_out_at[job] = now
        job.add_done_callback(lambda _: self.timed_out_at.pop(job, None))

    def set_probe(self, probe: Future[Any], now: float) -> None:
        self._probed_at = now
        self._probe = probe

    @property
    def is_full(self) -> bool:
        """Whether no thread has been free since the probe was submitted."""
        return (probe := self._probe) is not None and not probe.done()

    def held_since(self) -> float | None:
        """Return the time since which timed-out jobs have held every thread, or None if they do not."""
        running = [job for job in self.jobs.copy() if job.running()]
        timed_out_at = self.timed_out_at.copy()
        if not (self.is_full and running and all(job in timed_out_at for job in running)):
            return None
        return max(self._probed_at, *(timed_out_at[job] for job in running))
