"""An answer of a broker or a history that every viewer shares, and that nobody waits long for. Source: rule OP-9."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Generic, TypeVar

from jmsclient.concurrency.queries import CachedQuery, QueryRun
from jmsclient.errors import JmsClientError

T = TypeVar("T")
LASTS = 0.9
"""Seconds for which an answer holds at least."""
THRIFT = 200
"""An answer holds for this many times the processor time of the thread that asked. So that thread takes half a percent from the
worker, which leaves room for the threads that carry the question."""
LASTS_AT_MOST = 30.0
SILENCE = 3.0
"""Seconds after which a question that is still open makes the last answer worthless."""


class Polled(Generic[T]):
    """A cached query that keeps expensive results longer, and serves the previous result while a refresh is slow. Thread-safe."""

    def __init__(self, query: Callable[[], T]) -> None:
        self._query = query
        self._cache = CachedQuery(self._timed, max_age=LASTS)
        self._lock = threading.Lock()  # keeps the next two in step with the cache; never held while waiting
        self._latest: QueryRun[T] | None = None
        self._previous: Future[T] | None = None

    def expire(self) -> None:
        """Make the next `refresh` run the query again."""
        self._cache.expire()

    def refresh(self) -> tuple[QueryRun[T], Future[T] | None]:
        """Start the query if the result is out of date. Return the latest run, and the previous result if it is recent."""
        with self._lock:
            recent = self._cache.max_age + SILENCE  # read first, because a new run changes it
            before, run = self._latest, self._cache.refresh()
            if run is not before:
                self._latest = run
                self._previous = before.future if before is not None and run.started - before.started < recent else None
            return run, self._previous

    def answer(self, timeout: float) -> T | str:
        """Return the result, or a text that says why there is none. After `timeout` seconds, the previous result is used."""
        run, previous = self.refresh()
        future = run.future
        if not run.wait(SILENCE if previous is None else timeout):
            waited = time.monotonic() - run.started
            if previous is None or waited >= SILENCE:
                return f"No response for {waited:.0f} s"
            future = previous
        try:
            return future.result()
        except JmsClientError as error:
            return f"{type(error).__name__}: {error}".rstrip(".")

    def _timed(self) -> T:
        started = time.thread_time()
        result = self._query()
        self._cache.max_age = min(LASTS_AT_MOST, max(LASTS, THRIFT * (time.thread_time() - started)))
        return result
