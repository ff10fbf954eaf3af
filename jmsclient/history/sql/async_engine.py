"""The connections and transactions of `SqlHistory`, from a SQLAlchemy AsyncEngine.

The history's code is blocking and runs on threads. It therefore gets a blocking view of each async connection, and the handler gets
the connection itself. A handler's connection belongs to the handler's event loop, and the history's own to a private loop.
"""

from __future__ import annotations

import asyncio
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

from sqlalchemy.ext.asyncio import AsyncEngine

from jmsclient.concurrency.event_loops import PrivateLoop
from jmsclient.concurrency.task_bridge import current_bridge
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history.sql.aiomysql_view import AiomysqlView
from jmsclient.history.sql.asyncpg_view import AsyncpgView
from jmsclient.history.sql.blocking_views import BlockingView
from jmsclient.history.sql.loop_pool import LentConnection, LoopPool
from jmsclient.history.sql.sources import IDLE_TIMEOUT, SqlSource
from jmsclient.history.sql.watchdog import Watchdog, disconnect

VIEWS: dict[str, Callable[[LentConnection, LoopPool], BlockingView]] = {"asyncpg": AsyncpgView, "aiomysql": AiomysqlView}


class AsyncEngineSource(SqlSource):
    """Lends blocking views of the connections of an AsyncEngine. Raises ConfigurationError for an unsupported driver."""

    styles = ("async", "AsyncSession")

    def __init__(self, engine: AsyncEngine, watchdog: Watchdog, limit: float) -> None:
        if not isinstance(engine, AsyncEngine):
            raise ConfigurationError(f"SqlHistory(<{type(engine).__name__}>): pass the AsyncEngine itself")
        if engine.driver not in ("psycopg", *VIEWS):
            raise ConfigurationError(f"SqlHistory: an AsyncEngine must use psycopg, asyncpg or aiomysql, not {engine.driver}")
        super().__init__(watchdog, limit)
        self._engine = engine
        self._lock = threading.Lock()  # guards the next three fields
        self._own_loop: PrivateLoop | None = None
        self._pools: dict[asyncio.AbstractEventLoop, LoopPool] = {}
        self._closed = False
        self._lent: dict[Any, tuple[LoopPool, LentConnection, Any]] = {}
        """The pool, the SQLAlchemy connection and the driver's connection behind each view."""

    @contextmanager
    def lend_async(self, connection: Any) -> Iterator[LentConnection]:
        pool, lent, driver_connection = self._lent[connection]
        with _twins().shared(connection, driver_connection) if self._engine.driver == "psycopg" else nullcontext():
            try:
                yield lent
            finally:
                lent.revoke(pool.loop)

    def close(self) -> None:
        with self._lock:
            self._closed = True
            pools, self._pools = self._pools, {}
        for pool in pools.values():
            pool.close()
        if self._own_loop is not None:
            self._own_loop.stop(self._time_limit)
        super().close()

    def _reset_after_fork(self) -> None:
        super()._reset_after_fork()
        self._inherited = self._pools  # keeps the parent's connections from being closed by the garbage collector
        self._lock, self._own_loop, self._pools = threading.Lock(), None, {}

    def _take(self, *, keep_spare: bool) -> None:
        return None

    def _open_in_time(self, *, for_handler: bool) -> Any:
        if for_handler and (bridge := current_bridge()) is not None:
            return bridge.wait(partial(self._connect_on, self._pool_of(bridge.loop)))  # a cancellation ends the attempt
        return self._open()

    def _open(self) -> Any:
        pool = self._pool_of(None)
        try:
            return pool.wait(self._connect_on(pool))
        except OSError as error:
            raise HistoryUnavailableError(f"cannot connect to the history's database: {error}") from error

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
                self._forget_closed_loops()
                self._pools[loop] = LoopPool(self._engine, loop, self._time_limit, idle_timeout)
            return self._pools[loop]

    def _forget_closed_loops(self) -> None:
        self._pools = {loop: pool for loop, pool in self._pools.items() if not loop.is_closed()}

    async def _connect_on(self, pool: LoopPool) -> Any:
        lent = await pool.connect()
        driver_connection = lent.adapter.driver_connection
        if self._engine.driver == "psycopg":
            view = _twins().blocking_twin(driver_connection)
        else:
            view = VIEWS[self._engine.driver](lent, pool)
        self._lent[view] = pool, lent, driver_connection
        return view

    def _begin(self, connection: Any) -> None:
        if self._engine.driver != "psycopg":  # psycopg begins with the first statement
            connection.begin()

    def _commit(self, connection: Any) -> None:
        connection.commit()

    def _release(self, connection: Any) -> None:
        self._return(connection, committed=True, reusable=True)

    def _discard(self, connection: Any, raw: Any, *, reusable: bool) -> None:
        self._return(connection, committed=False, reusable=reusable and not connection.broken)

    def _return(self, view: Any, *, committed: bool, reusable: bool) -> None:
        pool, lent, driver_connection = self._lent.pop(view)

        async def release() -> None:
            if self._engine.driver == "psycopg":
                _twins().unshare(driver_connection)
                if committed:  # the twin has committed, so this only informs SQLAlchemy and its event listeners
                    with suppress(Exception):
                        await lent.commit()
            await pool.release(lent, reusable=reusable)

        if not reusable:
            disconnect(view)  # closing then does not wait for the server
        try:
            pool.wait(release())
        except OSError:
            if pool.loop.is_closed():
                disconnect(view)


def _twins() -> Any:
    """Return the module `psycopg_twins`, which cannot be imported without psycopg."""
    from jmsclient.history.sql import psycopg_twins

    return psycopg_twins
