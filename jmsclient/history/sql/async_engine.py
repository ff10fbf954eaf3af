"""The connections and transactions of `SqlHistory`, from a SQLAlchemy AsyncEngine.

An async connection works only on the loop that opened it, so each loop gets an empty copy of the engine's pool, with the same size,
settings and event listeners. The history has a private loop, so that a blocked application cannot delay a lease renewal.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import AsyncGenerator, Callable
from contextlib import nullcontext, suppress
from typing import Any, TypeVar
from weakref import WeakSet

from sqlalchemy.exc import TimeoutError as PoolTimeoutError
from sqlalchemy.ext.asyncio import AsyncEngine
from sqlalchemy.pool import Pool

from jmsclient.concurrency.event_loops import PrivateLoop
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history.failures import ConnectionsExhaustedError, connect_error
from jmsclient.history.sql.async_driver import AsyncDriver, await_only, call_on, current_loop, run_on_loop
from jmsclient.history.sql.databases import ASYNC_DRIVERS, load
from jmsclient.history.sql.drivers import inherited
from jmsclient.history.sql.sources import IDLE_TIMEOUT, SqlSource, connect_timeout
from jmsclient.history.sql.watchdog import Watchdog

T = TypeVar("T")


class AsyncEngineSource(SqlSource):
    """Lends an `AsyncDriver` in place of each connection. Raises ConfigurationError for an unsupported driver."""

    styles = ("async", "AsyncSession")

    def __init__(self, engine: AsyncEngine, watchdog: Watchdog, limit: float) -> None:
        if not isinstance(engine, AsyncEngine):
            raise ConfigurationError(f"SqlHistory(<{type(engine).__name__}>): pass the AsyncEngine itself")
        if engine.driver not in ASYNC_DRIVERS:
            *names, last = ASYNC_DRIVERS
            raise ConfigurationError(f"SqlHistory: an AsyncEngine must use {', '.join(names)} or {last}, not {engine.driver}")
        self._pools: dict[asyncio.AbstractEventLoop, LoopPool] = {}
        super().__init__(watchdog, limit)
        self.run_on_loop = run_on_loop
        self._engine = engine
        self._driver: type[AsyncDriver] = load(ASYNC_DRIVERS[engine.driver])

    def disown(self) -> None:
        super().disown()
        inherited.extend(self._pools.values())
        self._lock = threading.Lock()  # guards the loop and the pools, and is never held during a wait for the database
        self._own_loop: PrivateLoop | None = None
        self._pools = {}

    def call(self, function: Callable[[], T]) -> T:
        try:
            return call_on(self._pool_of(None).loop, function)
        except OSError as error:
            raise HistoryUnavailableError(f"the history's database: {error}") from error

    def call_blocking(self, function: Callable[[], T]) -> T:
        return function() if current_loop() is None else await_only(asyncio.to_thread(function))

    def sleep(self, seconds: float) -> None:
        if current_loop() is None:
            super().sleep(seconds)
        else:
            await_only(asyncio.sleep(seconds))

    def close(self) -> None:
        with self._lock:
            self._closed = True
        for pool in list(self._pools.values()):
            pool.close()
        if self._own_loop is not None:
            self._own_loop.stop(self._time_limit)
        super().close()

    def _pool_of(self, loop: asyncio.AbstractEventLoop | None) -> LoopPool:
        """Return the pool for a handler's loop, or with None the pool for the history's own transactions."""
        with self._lock:
            if self._closed:
                raise HistoryUnavailableError("the SQL history is closed")
            idle_timeout = IDLE_TIMEOUT
            if loop is None:
                if self._own_loop is None:
                    self._own_loop = PrivateLoop("history")
                    self._own_loop.thread.start()
                # Keep these connections, so that waiting handlers cannot take their place on a server at its limit.
                loop = self._own_loop.loop
                idle_timeout = math.inf
            if loop not in self._pools:
                self._forget_closed_loops()
                self._pools[loop] = LoopPool(self._engine, self._driver, loop, self._time_limit, idle_timeout)
            return self._pools[loop]

    def _forget_closed_loops(self) -> None:
        self._pools = {loop: pool for loop, pool in self._pools.items() if not loop.is_closed()}

    def _take(self, *, for_handler: bool, has_waited: bool) -> AsyncDriver:
        pool = self._pool_of(current_loop() if for_handler else None)
        try:
            return call_on(pool.loop, lambda: await_only(pool.connect()))
        except OSError as error:
            raise HistoryUnavailableError(f"cannot connect to the history's database: {error}") from error

    def _begin(self, driver: AsyncDriver) -> None:
        super()._begin(driver)
        driver.as_owner(driver.connection.begin)

    def _release(self, driver: AsyncDriver, *, failed: bool, reusable: bool) -> None:
        def release() -> None:
            if not failed and driver.connection.in_transaction():  # after a direct commit, inform SQLAlchemy and its listeners
                with suppress(Exception):
                    driver.commit()
            self._pools[driver.loop].release(driver, reusable=reusable and not (failed and driver.is_lost))

        with suppress(OSError), self._watchdog.limit(driver, self._time_limit):
            call_on(driver.loop, release)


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
        self._expiry: asyncio.TimerHandle | None = None
        self._disposals: set[asyncio.Task[None]] = set()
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
        if self._expiry is not None:
            self._expiry.cancel()
        if self._idle_timeout < math.inf:
            self._expiry = self.loop.call_later(self._idle_timeout, self._expire)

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
        self._replace(self._pool, failed=False)
        await asyncio.wait(self._disposals)

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        """Close the connections before the loop ends. asyncio has no other hook for this than an unfinished generator."""
        try:
            yield
        finally:
            self._closed = True
            await self._close()

    def _expire(self) -> None:
        if not (self._lent or self._connecting or self._closed):
            self._replace(self._pool, failed=False)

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
