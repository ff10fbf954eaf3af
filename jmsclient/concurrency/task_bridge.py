"""Lets blocking code on a thread work for an asyncio task, and await things in that task.

An async handler's history transaction uses this. The transaction begins and ends on the thread, with the same code as for a plain
handler, where no cancellation can interrupt it. Only the handler runs in the task.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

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
        self._requests: asyncio.Queue[tuple[Callable[[], Awaitable[Any]] | None, Future[Any]]] = asyncio.Queue()
        self._cancellation: asyncio.CancelledError | None = None

    async def run(self, function: Callable[[], object], threads: ThreadPool) -> None:
        """Call `function` on a thread, and serve its calls of `wait` until it ends. Its errors propagate.

        A cancellation reaches the function through `wait` or `raise_if_cancelled`. If it calls neither again, the cancellation has
        come too late and is ignored.
        """
        threads.submit(partial(contextvars.copy_context().run, self._call, function))
        while True:
            try:
                start, outcome = await self._requests.get()
            except asyncio.CancelledError as cancellation:
                self._cancellation = cancellation
                continue
            if start is None:
                _result(outcome)
                return
            try:
                self.raise_if_cancelled()
                outcome.set_result(await start())
            except GeneratorExit:  # the loop was closed, which the thread notices by itself
                raise
            except BaseException as error:  # noqa: BLE001  # `wait` raises the error on the thread
                outcome.set_exception(error)

    def wait(self, start: Callable[[], Awaitable[T]]) -> T:
        """Await `start()` in the task, and return its result. Raises CancelledError if the task is cancelled or its loop closed."""
        outcome: Future[T] = Future()
        self._request(start, outcome)
        if not wait_on_loop(outcome, self.loop):
            raise asyncio.CancelledError
        return _result(outcome)

    def raise_if_cancelled(self) -> None:
        """Raise CancelledError if the task has been cancelled while it waited for the thread."""
        if self._cancellation is not None:
            raise self._cancellation

    def _call(self, function: Callable[[], object]) -> None:
        _CURRENT.set(self)
        outcome: Future[object] = Future()
        try:
            outcome.set_result(function())
        except BaseException as error:  # noqa: BLE001  # `run` raises the error in the task
            outcome.set_exception(error)
        self._request(None, outcome)

    def _request(self, start: Callable[[], Awaitable[Any]] | None, outcome: Future[Any]) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self._requests.put_nowait, (start, outcome))


def wait_on_loop(outcome: Future[Any], loop: asyncio.AbstractEventLoop) -> bool:
    """Block until code on `loop` has finished `outcome`. Return False if the loop is closed first."""
    while not (outcome.done() or loop.is_closed()):
        with suppress(TimeoutError, CancelledError):
            outcome.exception(POLL_INTERVAL)
    return outcome.done()


def _result(outcome: Future[T]) -> T:
    if (error := outcome.exception()) is not None:  # `Future.result` overlooks an exception that is false, such as an empty one
        raise error
    return outcome.result()
