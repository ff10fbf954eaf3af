"""The event loops for async handlers: the application's loop, or a private loop on its own thread (TR-72)."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Callable
from contextlib import suppress

from jmsclient.errors import IllegalStateError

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
            self.call_soon(self._loop.stop)
        if self.thread.ident is not None:
            self.thread.join(timeout)

    def _run(self) -> None:
        try:
            self._loop.run_forever()
            if unfinished := asyncio.all_tasks(self._loop):
                for task in unfinished:
                    if not task.cancelling():  # do not interrupt a cleanup
                        task.cancel()
                self._loop.run_until_complete(asyncio.wait(unfinished, timeout=CLEANUP_TIMEOUT))
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        finally:
            self._loop.close()


HandlerEventLoop = ApplicationLoop | PrivateLoop
