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

Face = Callable[[Connection], AbstractContextManager[Connection]]
"""A function that wraps a connection in the API that the application uses."""
synchronous: Face = nullcontext


@contextmanager
def asynchronous(connection: Connection) -> Iterator[Any]:
    application = ApplicationTask()
    try:
        yield application.do(aio.Connection, core_of(connection))
    finally:
        application.end()


class ApplicationTask:
    """An asyncio task that runs the calls which the test thread submits."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._orders: asyncio.Queue[tuple[Callable[[], Any], Future[Any]] | None] = asyncio.Queue()
        self._test = threading.current_thread()
        self._thread = threading.Thread(target=self._loop.run_until_complete, args=(self._serve(),), daemon=True)
        self._thread.start()

    async def _serve(self) -> None:
        while (order := await self._orders.get()) is not None:
            await self._obey(*order)

    async def _obey(self, call: Callable[[], Any], done: Future[Any]) -> None:
        try:
            result = call()
            done.set_result(await result if inspect.isawaitable(result) else result)
        except Exception as error:
            done.set_exception(error)

    def do(self, call: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        done: Future[Any] = Future()
        order = partial(call, *arguments, **named), done
        if threading.current_thread() is self._test:
            self._loop.call_soon_threadsafe(self._orders.put_nowait, order)
        else:  # The watchdog thread needs a separate task, because the application task is blocked.
            asyncio.run_coroutine_threadsafe(self._obey(*order), self._loop)
        result = done.result()
        return Awaited(result, self) if type(result).__module__.startswith("jmsclient.aio.") else result

    def end(self) -> None:
        self.do(self._loop.shutdown_asyncgens)
        self._loop.call_soon_threadsafe(self._orders.put_nowait, None)
        self._thread.join()
        self._loop.close()


class Awaited:
    """A blocking proxy for a `jmsclient.aio` object. Each call returns after the application task has awaited it."""

    def __init__(self, inner: Any, application: ApplicationTask) -> None:
        self._inner = inner
        self._do = application.do

    def __getattr__(self, name: str) -> Any:
        looked_into = name in ("intake", "transport")  # internals that only the test reads
        found = getattr(self._inner._core if looked_into else self._inner, name)
        return partial(self._do, found) if inspect.ismethod(found) else found

    def __iter__(self) -> Iterator[Any]:
        (messages,) = self._do(lambda: [aiter(self._inner)])
        return iter(partial(self._do, anext, messages, None), None)

    def __enter__(self) -> Any:
        return self._do(self._inner.__aenter__)

    def __exit__(self, *error: Any) -> None:
        self._do(self._inner.__aexit__, *error)
