"""Runs an async `lifespan` on an event loop, while the worker's thread enters and exits it as a plain context manager."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, suppress

from jmsclient.concurrency.contexts import ApplicationContext
from jmsclient.concurrency.event_loops import CLEANUP_TIMEOUT, ApplicationLoop, run_on_new_loop
from jmsclient.errors import CloseTimeout, IllegalStateError
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.worker.connector import StoppedEarly
from jmsclient.worker.loops import default_executor

BLOCKED_LOOP_TIMEOUT = 5.0
POLL_INTERVAL = 0.05


class AsyncLifespan:
    """Enters and exits an async context manager in one task, as task groups require.

    The task runs on the application's loop `host`, or on a new loop. Entering returns that loop, and the context variables that the
    lifespan has left. Async handlers must run there too, because connection pools are bound to the loop that created them.
    A new loop gets a thread pool for those of the worker's `declarations` that will run on it.
    """

    def __init__(
        self,
        name: str,
        context: AbstractAsyncContextManager[object],
        host: ApplicationLoop | None,
        stopping: Callable[[], bool],
        declarations: Sequence[Declaration],
    ) -> None:
        self._name = f"jmsclient-{name}-lifespan"
        self._context = context
        self._host = host
        self._stopping = stopping
        self._sharing = [declaration for declaration in declarations if declaration.uses_loop and not declaration.options.own_loop]
        self._task: asyncio.Task[None] | None = None
        self._entered: Future[tuple[ApplicationLoop, ApplicationContext]] = Future()
        self._exit_requested = asyncio.Event()
        self._exiting = threading.Event()
        self.ended: Future[None] = Future()
        """Completes when the lifespan has ended.

        That happens early if the lifespan fails while the worker runs, for example because a task in its task group raised.
        """

    def __enter__(self) -> tuple[ApplicationLoop, ApplicationContext]:
        if self._host is None:
            in_context = contextvars.copy_context().run
            threading.Thread(target=in_context, args=(run_on_new_loop, self._run()), name=self._name, daemon=True).start()
        else:
            self._host.call_soon(lambda: asyncio.create_task(self._run(), name=self._name))
        try:
            while not wait([self._entered], POLL_INTERVAL).done:
                if self._stopping() and self._task is not None:
                    raise StoppedEarly
        except BaseException:
            self._cancel()
            raise
        return self._entered.result()

    def __exit__(self, *_: object) -> None:
        loop, _context = self._entered.result()
        with suppress(IllegalStateError):  # a failed lifespan has closed its loop
            loop.call_soon(self._exit_requested.set)
        if not self._exiting.wait(BLOCKED_LOOP_TIMEOUT):
            raise CloseTimeout("the lifespan cannot exit because its event loop is blocked; move blocking calls to a thread")
        self.ended.result()
        if self._host is None:
            loop.thread.join(CLEANUP_TIMEOUT)

    def _cancel(self) -> None:
        if self._task is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)
            wait([self.ended], BLOCKED_LOOP_TIMEOUT)

    async def _run(self) -> None:
        self._task = asyncio.current_task()
        try:
            if self._host is None:  # before the lifespan, which may set a pool of its own
                asyncio.get_running_loop().set_default_executor(default_executor(self._sharing))
            async with self._context:
                self._entered.set_result((ApplicationLoop(), ApplicationContext()))
                try:
                    await self._exit_requested.wait()
                finally:
                    self._exiting.set()
        except BaseException as error:  # noqa: BLE001  raised on the worker's thread
            if not self._entered.done():
                self._entered.set_exception(error)
            self.ended.set_exception(error)
        else:
            self.ended.set_result(None)
