"""Runs blocking queries in the background and caches their results.

Each run gets a daemon thread, so an unresponsive server blocks neither the caller nor process exit.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from dataclasses import dataclass
from typing import Generic, TypeVar

from jmsclient.clock import monotonic
from jmsclient.concurrency.daemon import call_on_daemon

T = TypeVar("T")
POLL_INTERVAL = 0.005
"""The interval in seconds at which an event loop polls for a query's result.

A callback is not used, because the loop may already be closed when the query ends.
"""


def start_query(query: Callable[[], T], thread_name: str | None = None) -> Future[T]:
    """Start a query and return at once."""
    future: Future[T] = Future()
    # Callers share the future. Marking it as running prevents a caller that stops waiting from cancelling it.
    future.set_running_or_notify_cancel()
    call_on_daemon(thread_name or "jmsclient-question", query, future.set_result, future.set_exception)
    return future


async def await_result(future: Future[T], timeout: float) -> T:
    """Return a query's result or raise its error. Raises TimeoutError after `timeout` seconds."""
    deadline = monotonic() + timeout
    while not future.done():
        if monotonic() >= deadline:
            raise TimeoutError
        await asyncio.sleep(POLL_INTERVAL)
    return future.result()


@dataclass(frozen=True)
class QueryRun(Generic[T]):
    """One run of a cached query, and the monotonic time at which it started."""

    future: Future[T]
    started: float

    def wait(self, timeout: float) -> bool:
        """Wait until the query ends or `timeout` seconds have passed since it started. Return whether it has ended."""
        wait([self.future], max(0.0, self.started + timeout - monotonic()))
        return self.future.done()


class CachedQuery(Generic[T]):
    """Runs one query at a time and reuses its result or error, so that more callers add no load. Thread-safe."""

    def __init__(self, query: Callable[[], T], *, max_age: float, thread_name: str | None = None) -> None:
        self.max_age = max_age
        """The number of seconds for which a result is reused, counted from the start of its query."""
        self._query = query
        self._thread_name = thread_name
        self._lock = threading.Lock()  # this lock is never held while waiting for a query
        self._latest: QueryRun[T] | None = None
        self._expired = False

    def expire(self) -> None:
        """Make the next `refresh` run the query again."""
        self._expired = True

    def refresh(self) -> QueryRun[T]:
        """Start the query if the result is out of date, and return the latest run without waiting."""
        with self._lock:
            now = monotonic()
            run = self._latest
            if run is None or (run.future.done() and (self._expired or now - run.started >= self.max_age)):
                self._expired = False
                run = self._latest = QueryRun(start_query(self._query, self._thread_name), now)
            return run

    async def result(self, timeout: float) -> T:
        """Return the result or raise the query's error. Raises TimeoutError after `timeout` seconds."""
        return await await_result(self.refresh().future, timeout)
