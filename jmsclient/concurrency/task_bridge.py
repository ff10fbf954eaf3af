"""Lets blocking code on a thread work for an asyncio task, and await things in that task.

An async handler's transaction uses this if its history has no `run_on_loop`. The transaction begins and ends on the thread, with
the same code as for a plain handler, where no cancellation can interrupt it. Only the handler runs in the task.
"""

from __future__ import annotations

import asyncio
import contextvars
import queue
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, cast

from jmsclient.concurrency.thread_pool import ThreadPool

T = TypeVar("T")
POLL_INTERVAL = 0.5
"""The seconds between a waiting thread's checks that the event loop is still open."""

_CURRENT: contextvars.ContextVar[TaskBridge | None] = contextvars.ContextVar("jmsclient_task_bridge", default=None)


def current_bridge() -> TaskBridge | None:
    """Return the bridge whose blocking function is the caller, or None."""
    return _CURRENT.get()


class TaskBridge:
    """Connects the running task with one call of a blocking function."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._requests: asyncio.Queue[Callable[[], Awaitable[Any]] | None] = asyncio.Queue()
        """The awaitable that the function passes to the task, or None once the function has ended."""
        self._replies: queue.SimpleQueue[tuple[Any, BaseException | None]] = queue.SimpleQueue()
        self._error: BaseException | None = None
        self._cancellation: asyncio.CancelledError | None = None

    async def run(self, function: Callable[[], object], threads: ThreadPool) -> None:
        """Call `function` on a thread, and serve its calls of `wait` until it ends. Its errors propagate.

        A cancellation reaches the function through `wait` or `raise_if_cancelled`. If it calls neither again, the cancellation has
        come too late and is ignored.
        """
        threads.submit(partial(contextvars.copy_context().run, self._call, function))
        while (start := await self._next_request()) is not None:
            try:
                self.raise_if_cancelled()
                self._replies.put((await start(), None))
            except GeneratorExit:  # the loop was closed, which the thread notices by itself
                raise
            except BaseException as error:  # noqa: BLE001  # `wait` raises the error on the thread
                self._replies.put((None, error))
        if self._error is not None:
            raise self._error

    def wait(self, start: Callable[[], Awaitable[T]]) -> T:
        """Await `start()` in the task, and return its result. Raises CancelledError if the task is cancelled or its loop closed."""
        self._request(start)
        while not self.loop.is_closed() or not self._replies.empty():
            try:
                result, error = self._replies.get(timeout=POLL_INTERVAL)
            except queue.Empty:
                continue
            if error is not None:
                raise error
            return cast("T", result)
        raise asyncio.CancelledError

    def raise_if_cancelled(self) -> None:
        """Raise CancelledError if the task has been cancelled while it waited for the thread."""
        if self._cancellation is not None:
            raise self._cancellation

    async def _next_request(self) -> Callable[[], Awaitable[Any]] | None:
        while True:
            try:
                return await self._requests.get()
            except asyncio.CancelledError as cancellation:
                self._cancellation = cancellation

    def _call(self, function: Callable[[], object]) -> None:
        _CURRENT.set(self)
        try:
            function()
        except BaseException as error:  # noqa: BLE001  # `run` raises the error in the task
            self._error = error
        self._request(None)

    def _request(self, start: Callable[[], Awaitable[Any]] | None) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self._requests.put_nowait, start)
