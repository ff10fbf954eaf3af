"""Calls that wait for the provider's answer, as tasks await them: side by side, or in order.

A call runs to its end whatever becomes of the task that asked for it, for a drain, a commit or a close that is cut short leaves
nobody knowing how things stand. This module must not know what the calls do. Rule IF-44; decision 58. For the loop's thread.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
from _thread import get_ident
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias, TypeVar

from jmsclient.aio.driver import DoneCallback, SteppedCall
from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.concurrency.waits import WaitSteps, as_steps
from jmsclient.errors import IllegalStateError
from jmsclient.events import emit

T = TypeVar("T")
CallCompletion: TypeAlias = concurrent.futures.Future[None]
"""Done when a call has ended. Never holds the result, which would keep alive what the application has forgotten (RA-25)."""


def resolve(future: asyncio.Future[T], result: T, error: Exception | None) -> None:
    """Tell whoever awaits `future` how a call ended; where they were cancelled meanwhile, an error goes to the log."""
    if future.done():
        if error is not None:
            text = f"a call continued after its task was cancelled, and raised {type(error).__name__}: {error}"
            emit("aio", "cancelled_call_failed", text, level=logging.WARNING)
    elif error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


class ProviderCalls:
    """Calls that are made side by side, for the tasks of the running loop; `pool` is for the steps that can only block."""

    def __init__(self, pool: ThreadPool) -> None:
        self.loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._pool = pool

    def check_loop(self) -> None:
        """Raise IllegalStateError anywhere but on our loop. Once a send: `get_running_loop` makes a system call in 3.11."""
        if get_ident() != self._thread or not self.loop.is_running():
            raise IllegalStateError(
                "called on another event loop or thread than the one that connected: "
                "call it from an `async def` function on that loop, or open a new connection here"
            )

    def run(self, call: Callable[[], T]) -> asyncio.Future[T]:
        """Begin a call; the future has what it returns or raises."""
        return self.run_steps(as_steps(call))

    def run_steps(self, steps: WaitSteps[T]) -> asyncio.Future[T]:
        """As `run`, given the steps of the call."""
        self.check_loop()
        future: asyncio.Future[T] = self.loop.create_future()
        self.start(steps, partial(resolve, future))
        return future

    def start(self, steps: WaitSteps[Any], on_done: DoneCallback) -> None:
        """Begin a call; `on_done` hears how it ended, in a later turn of the loop."""
        SteppedCall(self.loop, self._pool, steps, on_done).resume()

    def stop_idle_threads(self) -> None:
        """Have the pool's threads end as soon as they are idle; a later call gets a new one."""
        self._pool.shutdown(0.0)

    def create_ordered(self) -> OrderedCalls:
        """Calls with the same pool, of which each waits for the one before."""
        return OrderedCalls(self._pool)


class OrderedCalls(ProviderCalls):
    """Calls that are made one after the other, as by one thread."""

    def __init__(self, pool: ThreadPool) -> None:
        super().__init__(pool)
        self.last_completion: CallCompletion = CallCompletion()
        """The end of the call that was begun last; other threads may wait for it."""
        self.last_completion.set_result(None)

    def start(self, steps: WaitSteps[Any], on_done: DoneCallback) -> None:
        previous, self.last_completion = self.last_completion, CallCompletion()
        begin = partial(super().start, steps, partial(self._complete, self.last_completion, on_done))
        previous.add_done_callback(lambda _: begin())

    @staticmethod
    def _complete(completion: CallCompletion, on_done: DoneCallback, result: object, error: Exception | None) -> None:
        try:
            on_done(result, error)
        finally:
            completion.set_result(None)
