"""Implements `async with worker`: calls `run` on a thread that the application's event loop awaits.

Connecting, opening histories and the grace period therefore never block the loop, and start and stop have one implementation.

Rules: TR-72.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
import threading
from collections.abc import Callable
from contextlib import suppress

from jmsclient.concurrency.event_loops import ApplicationLoop
from jmsclient.errors import IllegalStateError, describe_error
from jmsclient.events import emit


class HostedRun:
    """One `async with` block of the worker `name`. Create and await it on the application's event loop.

    The function `run` runs the worker until it stops. `run` receives a callback, which it must call as soon as `request_stop` can
    take effect.
    """

    def __init__(self, name: str, run: Callable[[Callable[[], None]], None], request_stop: Callable[[float | None], None]) -> None:
        self.loop = ApplicationLoop()
        self._name = name
        self._request_stop = request_stop
        self._start_finished = asyncio.Event()
        self._ended = asyncio.Event()
        self._entered = False
        self._leaving = False
        self._error: BaseException | None = None
        in_context = contextvars.copy_context().run  # the run passes the application's variables on to the handlers
        self._thread = threading.Thread(target=in_context, args=(self._run, run), name=f"jmsclient-{name}-run", daemon=True)

    async def enter(self) -> None:
        """Start the worker, and wait until it runs or is waiting for its broker. A failure leaves nothing open."""
        self._thread.start()
        try:
            await self._start_finished.wait()
        except asyncio.CancelledError:
            await self.leave()
            raise
        if not self._entered:
            await self.wait()

    def unblock(self) -> None:
        """Let `enter` return. Called on the worker's thread."""
        self._entered = True
        self._set(self._start_finished)

    async def wait(self) -> None:
        """Wait until the worker has stopped. The error that stopped it, if any, is raised to the first caller only."""
        await self._ended.wait()
        error, self._error = self._error, None
        if error is not None:
            raise error

    async def leave(self) -> None:
        """Stop the worker gracefully. A cancellation ends the grace period, and is raised after everything is closed."""
        self._leaving = True
        self._request_stop(None)
        cancelled = None
        while not self._ended.is_set():
            try:
                await self._ended.wait()
            except asyncio.CancelledError as error:
                if cancelled is None:
                    self._request_stop(0.0)
                cancelled = error
        self._thread.join()  # does not block, because the thread is about to exit
        if cancelled is not None:
            raise cancelled

    def _run(self, run: Callable[[Callable[[], None]], None]) -> None:
        try:
            run(self._repeat_early_stop)
        except BaseException as error:  # noqa: BLE001  # `wait` raises the error
            self._error = error
            if self._entered:
                text = (
                    f"worker {self._name!r} has stopped and handles no more messages: "
                    f"{type(error).__name__}: {describe_error(error)}"
                )
                emit("worker", "ended", text, level=logging.ERROR, worker=self._name)
        self._set(self._start_finished)
        self._set(self._ended)

    def _repeat_early_stop(self) -> None:
        if self._leaving:  # `leave` may have requested the stop before the run existed, and that request was ignored
            self._request_stop(None)

    def _set(self, event: asyncio.Event) -> None:
        with suppress(IllegalStateError):  # the loop is closed, so no task is waiting
            self.loop.call_soon(event.set)
