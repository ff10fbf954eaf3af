"""The connections that a history opens from a SQLAlchemy AsyncEngine on one event loop.

An async connection works only on the loop that opened it, and the application, each trigger and the history itself may all have
different loops. Each loop therefore gets an empty copy of the engine's pool, with the same size, settings and event listeners.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncGenerator, Coroutine
from concurrent import futures
from contextlib import suppress
from typing import Any, TypeVar

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, SQLAlchemyError
from sqlalchemy.exc import TimeoutError as PoolTimeoutError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine
from sqlalchemy.pool import Pool
from sqlalchemy.util import greenlet_spawn

from jmsclient.concurrency.task_bridge import POLL_INTERVAL
from jmsclient.errors import IllegalStateError
from jmsclient.history.failures import ConnectionsExhaustedError, DatabaseDisconnectedError
from jmsclient.history.sql.drivers import USED_AFTER_RETURN_TEXT
from jmsclient.history.sql.sources import connect_error, free_slots

T = TypeVar("T")
REVOKE_POLL_INTERVAL = 0.005


class RevocableConnection(Connection):
    """The `Connection` inside a `LentConnection`. After the handler's return, it refuses the statements of the handler's tasks.

    Such a statement could otherwise run after the rollback, and be committed.
    """

    is_revoked = False
    running_statements = 0

    def _execute_context(self, *arguments: Any, **options: Any) -> Any:
        self.running_statements += 1  # count before checking, because another thread revokes and then reads the count
        try:
            if self.is_revoked:
                raise IllegalStateError(USED_AFTER_RETURN_TEXT)
            return super()._execute_context(*arguments, **options)
        finally:
            self.running_statements -= 1


class LentConnection(AsyncConnection):
    """An `AsyncConnection` that only its `LoopPool` may close, because another call would get it while it is still in use."""

    __slots__ = ()

    @property
    def adapter(self) -> Any:
        """SQLAlchemy's DB-API wrapper of the driver's connection."""
        assert self.sync_connection is not None
        return self.sync_connection.connection.dbapi_connection

    def revoke(self, loop: asyncio.AbstractEventLoop) -> None:
        """Refuse further statements, and block until the running ones have ended. Call this outside the connection's `loop`."""
        connection = self.sync_connection
        assert isinstance(connection, RevocableConnection)
        connection.is_revoked = True
        while connection.running_statements and not loop.is_closed():
            time.sleep(REVOKE_POLL_INTERVAL)

    async def close(self) -> None:
        raise IllegalStateError("the worker closes the connection of a history transaction; to roll back, raise an exception")


class LoopPool:
    """A copy of an engine's pool for `loop`. Call `wait` and `close` from other threads, and await the coroutines on the loop.

    Connecting and closing each take at most `limit` seconds. After `idle_timeout` seconds without use, all connections are closed.
    """

    def __init__(self, engine: AsyncEngine, loop: asyncio.AbstractEventLoop, limit: float, idle_timeout: float) -> None:
        self.loop = loop
        self._engine = engine
        self._time_limit = limit
        self._idle_timeout = idle_timeout
        self._pool = engine.pool.recreate()
        self._lent: dict[LentConnection, Pool] = {}
        self._connecting = 0
        self._expiry: asyncio.Task[None] | None = None
        self._used_at = 0.0
        self._closed = False
        self._lifetime: AsyncGenerator[None, None] | None = None

    def wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop, and return its result. Raises the driver's errors, or OSError if the loop has ended."""
        try:
            outcome = asyncio.run_coroutine_threadsafe(coroutine, self.loop)
        except RuntimeError:
            coroutine.close()
        else:
            while not (outcome.done() or self.loop.is_closed()):
                with suppress(TimeoutError, futures.CancelledError):
                    outcome.exception(POLL_INTERVAL)
            if outcome.done() and not outcome.cancelled():
                error = outcome.exception()
                if isinstance(error, DBAPIError) and error.orig is not None:
                    raise error.orig
                if isinstance(error, SQLAlchemyError):  # SQLAlchemy has invalidated the connection
                    raise ConnectionError(str(error)) from error
                return outcome.result()
        raise ConnectionAbortedError("the connection's event loop has ended")

    async def connect(self) -> LentConnection:
        """Take a connection from the pool. Raises HistoryUnavailableError."""
        if self._lifetime is None:
            self._lifetime = self._close_with_loop()
            await anext(self._lifetime)
        self._connecting += 1
        pool, has_slot = self._pool, free_slots(self._pool) >= self._connecting
        try:
            async with asyncio.timeout(self._time_limit) as timeout:
                blocking = await greenlet_spawn(self._check_out, pool)
        except Exception as error:  # noqa: BLE001  # the application's creator or event listeners may raise any error
            if isinstance(error, PoolTimeoutError) or (timeout.expired() and not has_slot and hasattr(pool, "checkedout")):
                raise ConnectionsExhaustedError("all connections that the engine's pool allows are in use") from None
            if not timeout.expired():
                raise connect_error(error)  # noqa: B904  # `connect_error` sets the cause
            await self._replace(pool)
            text = f"cannot connect to the history's database: no connection within {self._time_limit:g} s"
            raise DatabaseDisconnectedError(text) from None
        finally:
            self._connecting -= 1
        connection = LentConnection(self._engine, blocking)
        self._lent[connection] = pool
        return connection

    async def release(self, connection: LentConnection, *, reusable: bool) -> None:
        """Return a connection. If it is not `reusable`, also close the idle ones, which a restart or failover has ended too."""
        pool = self._lent.pop(connection)
        with suppress(Exception):  # SQLAlchemy closes a connection that it cannot reset
            async with asyncio.timeout(self._time_limit):
                if not reusable or pool is not self._pool or self._closed:
                    await connection.invalidate()
                await AsyncConnection.close(connection)
        if not reusable:
            await self._replace(pool)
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
            self.wait(self._close())

    def _check_out(self, pool: Pool) -> Connection:
        # A lost connection must stay lost. Otherwise SQLAlchemy would replace it from the application's pool after a rollback.
        connection = RevocableConnection(self._engine.sync_engine, pool.connect(), _allow_revalidate=False)
        connection.begin()
        return connection

    async def _close(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
            await asyncio.wait([self._expiry])
        await self._dispose(self._pool)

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
        await self._replace(self._pool)
        self._expiry = None

    async def _replace(self, pool: Pool) -> None:
        if pool is self._pool:
            self._pool = pool.recreate()
            await self._dispose(pool)

    async def _dispose(self, pool: Pool) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(self._time_limit):
                await greenlet_spawn(pool.dispose)
