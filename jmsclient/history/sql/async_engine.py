"""The connections and transactions of `SqlHistory`, from a SQLAlchemy AsyncEngine.

A handler's connection belongs to the handler's event loop. The history's own connections belong to a private loop, so that a
blocked application cannot delay a lease renewal.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from sqlalchemy.ext.asyncio import AsyncEngine

from jmsclient.concurrency.event_loops import PrivateLoop
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history.sql.async_driver import AsyncDriver, await_only, call_on, current_loop, run_on_loop
from jmsclient.history.sql.databases import ASYNC_DRIVERS, load
from jmsclient.history.sql.drivers import inherited
from jmsclient.history.sql.loop_pool import LoopPool
from jmsclient.history.sql.sources import IDLE_TIMEOUT, SqlSource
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
                loop, idle_timeout = self._own_loop.loop, math.inf
            if loop not in self._pools:
                self._pools = {other: pool for other, pool in self._pools.items() if not other.is_closed()}
                self._pools[loop] = LoopPool(self._engine, self._driver, loop, self._time_limit, idle_timeout)
            return self._pools[loop]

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
