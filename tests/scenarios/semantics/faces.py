"""The two faces of the library, so that the same story is played on each.

The story is told by plain calls. On the asyncio face, each is awaited by one task, the application, on a loop of its own.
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
"""A connection as the application has it."""
synchronous: Face = nullcontext


@contextmanager
def asynchronous(connection: Connection) -> Iterator[Any]:
    application = ApplicationTask()
    try:
        yield application.do(aio.Connection, core_of(connection))
    finally:
        application.end()


class ApplicationTask:
    """A task that does what the test's thread says."""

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
        else:  # a watchdog, for the application waits for ever
            asyncio.run_coroutine_threadsafe(self._obey(*order), self._loop)
        result = done.result()
        return Awaited(result, self) if type(result).__module__.startswith("jmsclient.aio.") else result

    def end(self) -> None:
        self.do(self._loop.shutdown_asyncgens)
        self._loop.call_soon_threadsafe(self._orders.put_nowait, None)
        self._thread.join()
        self._loop.close()


class Awaited:
    """An object of `jmsclient.aio` whose calls return when the application has awaited them."""

    def __init__(self, inner: Any, application: ApplicationTask) -> None:
        self._inner = inner
        self._do = application.do

    def __getattr__(self, name: str) -> Any:
        looked_into = name in ("intake", "transport")  # by the test, for what no application sees
        found = getattr(self._inner._core if looked_into else self._inner, name)
        return partial(self._do, found) if inspect.ismethod(found) else found

    def __iter__(self) -> Iterator[Any]:
        (messages,) = self._do(lambda: [aiter(self._inner)])
        return iter(partial(self._do, anext, messages, None), None)

    def __enter__(self) -> Any:
        return self._do(self._inner.__aenter__)

    def __exit__(self, *error: Any) -> None:
        self._do(self._inner.__aexit__, *error)
