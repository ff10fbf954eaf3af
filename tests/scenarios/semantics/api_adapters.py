"""Adapters that run the same scenario on the synchronous API and on the asyncio API.

A scenario makes blocking calls. With the asyncio adapter, one application task on a separate event loop awaits each call.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any

from jmsclient import Connection, aio
from jmsclient.jms.connection import core_of

ApiAdapter = Callable[[Connection], AbstractContextManager[Connection]]
"""A function that wraps a connection in the API that the application uses."""
synchronous: ApiAdapter = nullcontext


@contextmanager
def asynchronous(connection: Connection) -> Iterator[Any]:
    application = ApplicationTask()
    try:
        yield application.run(aio.Connection, core_of(connection))
    finally:
        application.end()


class ApplicationTask:
    """An asyncio task that runs the calls which the test thread submits."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._commands: asyncio.Queue[tuple[Callable[[], Any], Future[Any]] | None] = asyncio.Queue()
        self._test_thread = threading.current_thread()
        self._thread = threading.Thread(target=self._loop.run_until_complete, args=(self._serve(),), daemon=True)
        self._thread.start()

    async def _serve(self) -> None:
        while (command := await self._commands.get()) is not None:
            await self._execute(*command)

    async def _execute(self, call: Callable[[], Any], done: Future[Any]) -> None:
        try:
            result = call()
            done.set_result(await result if inspect.isawaitable(result) else result)
        except Exception as error:
            done.set_exception(error)

    def run(self, call: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        done: Future[Any] = Future()
        command = partial(call, *arguments, **keywords), done
        if threading.current_thread() is self._test_thread:
            self._loop.call_soon_threadsafe(self._commands.put_nowait, command)
        else:  # The watchdog thread needs a separate task, because the application task is blocked.
            asyncio.run_coroutine_threadsafe(self._execute(*command), self._loop)
        result = done.result()
        return BlockingProxy(result, self) if type(result).__module__.startswith("jmsclient.aio.") else result

    def end(self) -> None:
        self.run(self._loop.shutdown_asyncgens)
        self._loop.call_soon_threadsafe(self._commands.put_nowait, None)
        self._thread.join()
        self._loop.close()


class BlockingProxy:
    """A blocking proxy for a `jmsclient.aio` object. Each call returns after the application task has awaited it."""

    def __init__(self, inner: Any, application: ApplicationTask) -> None:
        self._inner = inner
        self._run = application.run

    def __getattr__(self, name: str) -> Any:
        is_internal = name in ("intake", "transport")  # internals that only the test reads
        attribute = getattr(self._inner._core if is_internal else self._inner, name)
        return partial(self._run, attribute) if inspect.ismethod(attribute) else attribute

    def __iter__(self) -> Iterator[Any]:
        (messages,) = self._run(lambda: [aiter(self._inner)])
        return iter(partial(self._run, anext, messages, None), None)

    def __enter__(self) -> Any:
        return self._run(self._inner.__aenter__)

    def __exit__(self, *error: Any) -> None:
        self._run(self._inner.__aexit__, *error)
