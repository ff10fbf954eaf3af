"""Tracks the blocking jobs that an async handler starts, because they go on after the handler is cancelled.

`asyncio.to_thread`, asgiref's `sync_to_async` and Django's async ORM all use `loop.run_in_executor`. asyncio has no hook for it, so
that method is wrapped on the loop. The wrapper changes no call, and looks only at those made in a tracked context.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

_JOBS: ContextVar[set[asyncio.Future[Any]]] = ContextVar("jmsclient_thread_jobs")


class ThreadJobTracker:
    """Stands in for one loop's `run_in_executor`."""

    def __init__(self, run_in_executor: Callable[..., asyncio.Future[Any]]) -> None:
        self._run_in_executor = run_in_executor

    def __call__(self, executor: Any, func: Callable[..., Any], *arguments: Any) -> asyncio.Future[Any]:
        future = self._run_in_executor(executor, func, *arguments)
        jobs = _JOBS.get(None)
        if jobs is not None and func not in (socket.getaddrinfo, socket.getnameinfo):  # a name lookup has no effect
            jobs.add(future)
            future.add_done_callback(lambda _: None if future.cancelled() else jobs.discard(future))
        return future


@contextmanager
def tracking_thread_jobs(loop: asyncio.AbstractEventLoop) -> Iterator[set[asyncio.Future[Any]]]:
    """Yield the live set of jobs that the block or its tasks have started, and that are not known to have ended."""
    if not isinstance(loop.run_in_executor, ThreadJobTracker):
        vars(loop)["run_in_executor"] = ThreadJobTracker(loop.run_in_executor)
    jobs: set[asyncio.Future[Any]] = set()
    token = _JOBS.set(jobs)
    try:
        yield jobs
    finally:
        _JOBS.reset(token)
