"""The connections that a history opens from a SQLAlchemy AsyncEngine on one event loop.

An async connection works only on the loop that opened it, and the application, the handlers and the history itself may all have
different loops. Each loop therefore gets an empty copy of the engine's pool, with the same size, settings and event listeners.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator
from contextlib import nullcontext, suppress
from typing import Any
from weakref import WeakSet

from sqlalchemy.exc import TimeoutError as PoolTimeoutError
from sqlalchemy.ext.asyncio import AsyncEngine
from sqlalchemy.pool import Pool

from jmsclient.errors import ConfigurationError
from jmsclient.history.failures import ConnectionsExhaustedError, connect_error
from jmsclient.history.sql.async_driver import AsyncDriver, await_only, call_on, run_on_loop
from jmsclient.history.sql.sources import connect_timeout


class LoopPool:
    """A copy of an engine's pool for `loop`. Any thread may call `close`. Use the other methods on the loop.

    Connecting and closing each take at most `limit` seconds. After `idle_timeout` seconds without use, all connections are closed.
    """

    def __init__(
        self, engine: AsyncEngine, driver: type[AsyncDriver], loop: asyncio.AbstractEventLoop, limit: float, idle_timeout: float
    ) -> None:
        self.loop = loop
        self._engine = engine
        self._driver = driver
        self._time_limit = limit
        self._idle_timeout = idle_timeout
        self._pool = engine.pool.recreate()
        self._first_connection: asyncio.Lock | None = asyncio.Lock()
        """Lets a new pool open one connection at a time. Before 2.0.25, SQLAlchemy would block the loop on a thread lock."""
        self._lent: dict[AsyncDriver, Pool] = {}
        self._idle: WeakSet[Any] = WeakSet()
        self._connecting = 0
        self._expiry: asyncio.Task[None] | None = None
        self._disposals: set[asyncio.Task[None]] = set()
        self._used_at = 0.0
        self._closed = False
        self._lifetime: AsyncGenerator[None, None] | None = None

    async def connect(self) -> AsyncDriver:
        """Take a connection from the pool. Raises HistoryUnavailableError."""
        if self._lifetime is None:
            self._lifetime = self._close_with_loop()
            await anext(self._lifetime)
        self._connecting += 1
        pool = self._pool
        try:
            async with asyncio.timeout(self._time_limit) as timeout, self._first_connection or nullcontext():
                driver = await run_on_loop(lambda: self._driver(self._engine, pool.connect()))
        except ConfigurationError:
            raise
        except Exception as error:  # noqa: BLE001  # the application's creator or event listeners may raise any error
            is_full = hasattr(pool, "checkedout") and len(self._lent) >= max(1, pool.size())  # type: ignore[attr-defined]
            if isinstance(error, PoolTimeoutError) or (timeout.expired() and is_full):
                raise ConnectionsExhaustedError("all connections that the engine's pool allows are in use") from None
            if not timeout.expired():
                raise connect_error(error)  # noqa: B904  # `connect_error` sets the cause
            self._replace(pool, failed=True)
            raise connect_timeout(self._time_limit) from None
        finally:
            self._connecting -= 1
        if pool is self._pool:
            self._first_connection = None
        self._lent[driver] = pool
        self._idle.discard(driver.raw)
        return driver

    def release(self, driver: AsyncDriver, *, reusable: bool) -> None:
        """Return a connection. If it is not `reusable`, also close the idle ones, which a restart or failover has ended too."""
        pool = self._lent.pop(driver)
        if keep := reusable and pool is self._pool and not (self._closed or driver.is_closed):
            self._idle.add(driver.raw)
        elif not reusable:
            driver.abort(driver.raw)  # closing then does not wait for the server
        with suppress(Exception):  # SQLAlchemy closes a connection that it cannot reset
            driver.give_back(keep=keep)
        if not reusable:
            self._replace(pool, failed=True)
        self._used_at = self.loop.time()
        if self._expiry is None and not self._closed and self._idle_timeout < math.inf:
            self._expiry = asyncio.create_task(self._expire(), name="jmsclient-history-pool")

    def close(self) -> None:
        """Close the idle connections. On the loop's own thread, this does not wait for that."""
        self._closed = True
        if not self.loop.is_running():
            return
        with suppress(RuntimeError):  # the caller has no running loop
            if asyncio.get_running_loop() is self.loop:
                self._closing = asyncio.create_task(self._close())
                return
        with suppress(OSError):
            call_on(self.loop, lambda: await_only(self._close()))

    async def _close(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
            await asyncio.wait([self._expiry])
        self._replace(self._pool, failed=False)
        await asyncio.wait(self._disposals)

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        """Close the connections before the loop ends. asyncio has no other hook for this than an unfinished generator."""
        try:
            yield
        finally:
            self._closed = True
            await self._close()

    async def _expire(self) -> None:
        while self._lent or self._connecting or self.loop.time() < self._used_at + self._idle_timeout:
            await asyncio.sleep(self._idle_timeout / 2)
        self._replace(self._pool, failed=False)
        self._expiry = None

    def _replace(self, pool: Pool, *, failed: bool) -> None:
        """Continue with an empty pool, and close the idle connections of `pool` in the background."""
        if pool is self._pool:
            idle, self._idle = list(self._idle), WeakSet()
            self._pool, self._first_connection = pool.recreate(), asyncio.Lock()
            for raw in idle if failed else ():
                self._driver.abort(raw)
            self._disposals.add(task := asyncio.create_task(self._dispose(pool, idle), name="jmsclient-history-pool"))
            task.add_done_callback(self._disposals.discard)

    async def _dispose(self, pool: Pool, idle: list[Any]) -> None:
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._time_limit):
                    await run_on_loop(pool.dispose)
        finally:
            for raw in idle:  # a driver may leave a connection open if it cannot say goodbye
                self._driver.abort(raw)
