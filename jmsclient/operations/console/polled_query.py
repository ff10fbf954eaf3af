"""Caches the result of a broker or history query for all viewers, and limits how long they wait for it (OP-9)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Generic, TypeVar

from jmsclient.concurrency.queries import CachedQuery, QueryRun
from jmsclient.errors import JmsClientError

T = TypeVar("T")
MIN_TTL = 0.9
"""The minimum number of seconds for which a result is cached."""
TTL_PER_CPU_SECOND = 200
"""Seconds to cache a result per second of CPU time that its query used.

This limits the querying thread to 0.5% of a core, which leaves a margin for the I/O threads that serve the query.
"""
MAX_TTL = 30.0
RESPONSE_TIMEOUT = 3.0
"""Seconds after which a pending query is reported as unresponsive, and the previous result is no longer used."""


class PolledQuery(Generic[T]):
    """A cached query that keeps expensive results longer, and serves the previous result while a refresh is slow. Thread-safe."""

    def __init__(self, query: Callable[[], T]) -> None:
        self._query = query
        self._cache = CachedQuery(self._run_and_adjust_ttl, max_age=MIN_TTL)
        self._lock = threading.Lock()  # keeps `_latest` and `_previous` consistent with the cache; never held while waiting
        self._latest: QueryRun[T] | None = None
        self._previous: Future[T] | None = None

    def expire(self) -> None:
        """Make the next `refresh` run the query again."""
        self._cache.expire()

    def refresh(self) -> tuple[QueryRun[T], Future[T] | None]:
        """Start the query if the result is out of date. Return the latest run, and the previous result if it is recent."""
        with self._lock:
            # Read `max_age` before the refresh, because a new run of the query changes it.
            max_previous_age = self._cache.max_age + RESPONSE_TIMEOUT
            last_run = self._latest
            run = self._cache.refresh()
            if run is not last_run:
                self._latest = run
                self._previous = (
                    last_run.future if last_run is not None and run.started - last_run.started < max_previous_age else None
                )
            return run, self._previous

    def result_or_error(self, timeout: float) -> T | str:
        """Return the result, or an error message. If the query takes longer than `timeout` seconds, use the previous result."""
        run, previous = self.refresh()
        future = run.future
        if not run.wait(RESPONSE_TIMEOUT if previous is None else timeout):
            waited = time.monotonic() - run.started
            if previous is None or waited >= RESPONSE_TIMEOUT:
                return f"No response for {waited:.0f} s"
            future = previous
        try:
            return future.result()
        except JmsClientError as error:
            return f"{type(error).__name__}: {error}".rstrip(".")

    def _run_and_adjust_ttl(self) -> T:
        started = time.thread_time()
        result = self._query()
        self._cache.max_age = min(MAX_TTL, max(MIN_TTL, TTL_PER_CPU_SECOND * (time.thread_time() - started)))
        return result
