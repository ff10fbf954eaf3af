"""The event loops for async handlers: the application's loop, or a private loop on its own thread (TR-72)."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from jmsclient.errors import IllegalStateError
from jmsclient.events import logger_of
from jmsclient.system.fork import exit_child, forks

CLEANUP_TIMEOUT = 1.0
"""Seconds that a cancelled handler has to clean up."""


class ApplicationLoop:
    """The event loop that is running when this object is created, with the context variables of that moment. Thread-safe."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()
        self.thread = threading.current_thread()

    def call_soon(self, call: Callable[[], object]) -> None:
        """Schedule `call` on the loop. Raises IllegalStateError if the loop is closed."""
        try:
            self.loop.call_soon_threadsafe(call, context=self._context)
        except RuntimeError as error:
            raise IllegalStateError("the application's event loop is closed: leave `async with worker` before it ends") from error


class PrivateLoop:
    """An event loop on its own thread. Thread-safe.

    When the loop stops, its unfinished tasks are cancelled and get `CLEANUP_TIMEOUT` seconds to finish.
    """

    def __init__(self, name: str) -> None:
        self._loop = asyncio.new_event_loop()
        self._is_stopped = False
        self.thread = threading.Thread(target=self._run, name=f"jmsclient-{name}-loop", daemon=True)

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    def call_soon(self, call: Callable[[], object]) -> None:
        """Schedule `call` on the loop. Raises IllegalStateError if the loop is closed."""
        try:
            self._loop.call_soon_threadsafe(call)
        except RuntimeError as error:
            raise IllegalStateError("the worker's event loop is closed: no handler may stop it") from error

    def stop(self, timeout: float | None) -> None:
        """Stop the loop, and wait up to `timeout` seconds for its thread to exit."""
        with suppress(IllegalStateError):
            self.call_soon(self._stop)
        if self.thread.ident is not None:
            self.thread.join(timeout)

    def _stop(self) -> None:
        self._is_stopped = True  # the loop forgets its `stop` if a task exits in the same iteration
        self._loop.stop()

    def _run(self) -> None:
        try:
            _run_despite_exits(self._loop.run_forever, lambda: self._is_stopped)
            if unfinished := asyncio.all_tasks(self._loop):
                for task in unfinished:
                    if not task.cancelling():  # do not interrupt a cleanup
                        task.cancel()
                _complete(self._loop, asyncio.wait(unfinished, timeout=CLEANUP_TIMEOUT))
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        finally:
            self._loop.close()


HandlerEventLoop = ApplicationLoop | PrivateLoop


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that runs on this thread, if any."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def run_on_new_loop(coroutine: Coroutine[Any, Any, object]) -> None:
    """Run a coroutine as `asyncio.run` does, except that SystemExit in another task ends only that task."""
    with asyncio.Runner() as runner:
        _complete(runner.get_loop(), coroutine)


def _complete(loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, object]) -> None:
    task = loop.create_task(coroutine)
    _run_despite_exits(lambda: loop.run_until_complete(task), task.done)


def _run_despite_exits(run_loop: Callable[[], object], is_done: Callable[[], bool]) -> None:
    """Run a loop, and resume it after a task has raised SystemExit or KeyboardInterrupt, which asyncio lets end the loop.

    The task keeps its exception, so the handler that awaits it fails. No signal raises here, because this is not the main thread.
    """
    fork_count = forks.number
    while not is_done():
        try:
            run_loop()
            return
        except (SystemExit, KeyboardInterrupt) as error:
            if forks.number != fork_count:
                exit_child(error)
            logger_of("worker").warning(
                "a task raised %r, which ends only that task; to stop the worker, call worker.request_stop()", error
            )
