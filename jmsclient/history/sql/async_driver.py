"""The base of the drivers of a SQLAlchemy AsyncEngine.

The history's code is written as blocking code. On a connection's event loop it runs in a greenlet, as in SQLAlchemy's `run_sync`,
where a statement suspends the task instead of blocking. The history's rare calls come from other threads, and send each
statement to the loop.
"""

from __future__ import annotations

import asyncio
import copy
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Iterator
from concurrent import futures
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from threading import get_ident
from typing import Any, NoReturn, TypeVar, cast

from sqlalchemy import Connection, util
from sqlalchemy.exc import PendingRollbackError, ResourceClosedError, SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession

from jmsclient.clock import monotonic
from jmsclient.errors import IllegalStateError
from jmsclient.history.sql.drivers import USED_AFTER_RETURN_TEXT, Driver, require
from jmsclient.history.sql.watchdog import TICK

T = TypeVar("T")
LATE_STATEMENT_POLL_INTERVAL = 0.005
_SERVER_CALLS = frozenset(("execute", "executemany", "fetchone", "fetchmany", "fetchall", "commit", "rollback"))
_greenlet_thread: ContextVar[int | None] = ContextVar("jmsclient_greenlet_thread", default=None)
_run_sync = AsyncSession().run_sync  # the session itself is never used

require("SQLAlchemy", "await_only", hasattr(util, "await_only"))
await_only = util.await_only
"""Suspends the code in `run_on_loop` until an awaitable is done."""


async def run_on_loop(function: Callable[[], T]) -> T:
    """Run the history's blocking code in the current task."""
    token = _greenlet_thread.set(get_ident())
    try:
        return await _run_sync(lambda _: function())
    finally:
        with suppress(ValueError):  # the task's loop was closed, and the garbage collector has another context
            _greenlet_thread.reset(token)


def current_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop whose `run_on_loop` is the caller, or None."""
    return asyncio.get_running_loop() if _greenlet_thread.get() == get_ident() else None


def call_on(loop: asyncio.AbstractEventLoop, function: Callable[[], T]) -> T:
    """Call `function` through `run_on_loop` on `loop`, unless the caller is already there. Raises OSError if the loop has ended."""
    if current_loop() is loop:
        return function()
    coroutine = run_on_loop(function)
    try:
        outcome = asyncio.run_coroutine_threadsafe(coroutine, loop)
    except RuntimeError:
        coroutine.close()
    else:
        while not (outcome.done() or loop.is_closed()):
            with suppress(TimeoutError, futures.CancelledError):
                outcome.exception(TICK)
        if outcome.done() and not outcome.cancelled():
            return outcome.result()
    raise ConnectionAbortedError("the connection's event loop has ended")


class AsyncDriver(Driver):
    """One transaction on a connection from an async pool. Create it in `run_on_loop`.

    The history's code gets this object in place of a connection, and a handler gets `handler_connection`.
    """

    refusals = (PendingRollbackError, ResourceClosedError)
    has_commit_listeners = False  # `AsyncEngineSource` runs them after a direct commit
    sees_all_waits = False  # a handler can take the driver's connection out of SQLAlchemy's

    def __init__(self, engine: AsyncEngine, pooled: Any) -> None:
        self.loop = asyncio.get_running_loop()
        self._engine = engine
        self._adapter = pooled.dbapi_connection
        self._running_calls = 0
        self._is_revoked = False
        self._owner: asyncio.Task[Any] | None = None
        """The task in which the history is using the connection through SQLAlchemy."""
        super().__init__(_LentConnection(engine.sync_engine, cast("Any", _Guarded(pooled, self))), pooled.driver_connection)
        self.check()

    @staticmethod
    @abstractmethod
    def abort(raw: Any) -> None:
        """Make every call on a driver connection fail, without waiting for the server. Call this on its loop."""

    def commit(self) -> None:
        # SQLAlchemy has forgotten the transaction if a late task of the handler has tried to end it.
        self.as_owner((self.connection if self.connection.in_transaction() else self._adapter).commit)

    def roll_back(self) -> None:
        if not self.is_closed:
            with suppress(*self.errors):
                self.as_owner((self.connection if self.connection.in_transaction() else self._adapter).rollback)

    def give_back(self, *, keep: bool) -> None:
        """Return the connection to its pool, which closes it unless `keep`. Call this in `run_on_loop`."""
        if not keep:
            self.as_owner(self.connection.invalidate)
        self.as_owner(partial(Connection.close, self.connection))

    @property
    def errors(self) -> tuple[type[BaseException], ...]:
        return (self._engine.dialect.loaded_dbapi.Error, OSError, SQLAlchemyError)

    @property
    def is_lost(self) -> bool:
        return self.is_closed and not self.was_cancelled

    def disconnect(self) -> None:
        self.was_disconnected = True
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(self._abort_if_lent)

    def _abort_if_lent(self) -> None:
        if not self.connection.closed:
            self.abort(self.raw)

    def has_unread_data(self) -> bool:
        with suppress(OSError):
            call_on(self.loop, lambda: await_only(asyncio.sleep(TICK)))  # lets a blocked loop read its sockets
        return False

    def wait(self, start: Callable[[], Awaitable[T]]) -> T:
        """Await `start()` on the connection's loop, and return its result."""
        return self.as_owner(lambda: await_only(start()))

    def as_owner(self, function: Callable[[], T]) -> T:
        """Call `function` on the connection's loop, where it may use the connection even after the handler has returned."""

        def call() -> T:
            previous, self._owner = self._owner, asyncio.current_task()
            try:
                return self._call_driver(function)
            except asyncio.CancelledError:
                self.abort(self.raw)  # the server's response is still to come
                raise
            finally:
                self._owner = previous

        return call_on(self.loop, call)

    def _call_driver(self, function: Callable[[], T]) -> T:
        try:
            return function()
        except asyncio.CancelledError:
            self.was_cancelled = True
            raise
        except RuntimeError as error:
            if "closed" not in str(error):
                raise
            self.abort(self.raw)  # uvloop raises this for a socket that the server has reset
            raise ConnectionResetError(f"the connection is closed: {error}") from error

    # -- the handler --------------------------------------------------------------------------------------------------

    @property
    def handler_connection(self) -> AsyncConnection:
        return AsyncConnection(self._engine, self.connection)

    @contextmanager
    def tracking(self) -> Iterator[None]:
        """Afterwards, refuse the statements of the handler's tasks, which could run after the rollback and be committed."""
        try:
            yield
        finally:
            self._is_revoked = True
            while self._running_calls and not self.loop.is_closed():
                self.wait(partial(asyncio.sleep, LATE_STATEMENT_POLL_INTERVAL))

    def guard(self, name: str, method: Callable[..., T], *arguments: Any, **options: Any) -> T:
        """Make and record one of SQLAlchemy's calls that waits for the server."""
        if self._owner is not None and self._owner is asyncio.current_task():
            return method(*arguments, **options)
        if self._is_revoked:
            raise IllegalStateError(USED_AFTER_RETURN_TEXT)
        self._running_calls += 1
        try:
            return self._call(name, self._call_driver, partial(method, *arguments, **options))  # type: ignore[no-any-return]
        finally:
            self._running_calls -= 1
            if self._running_calls:
                self.waiting_since = monotonic()


class _Guarded:
    """Stands in for a PEP 249 connection or cursor, and passes its calls to the server through `AsyncDriver.guard`."""

    def __init__(self, target: Any, driver: AsyncDriver) -> None:
        vars(self).update(_target=target, _driver=driver)

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        if name in _SERVER_CALLS:
            return partial(self._driver.guard, name, value)
        return (lambda *arguments, **options: _Guarded(value(*arguments, **options), self._driver)) if name == "cursor" else value

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._target, name, value)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchone, None)

    def __enter__(self) -> _Guarded:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _LentConnection(Connection):
    """A SQLAlchemy Connection that stays with its transaction until the history gives it back."""

    def close(self) -> None:
        raise IllegalStateError("the worker closes the connection of a history transaction; to roll back, raise an exception")

    def invalidate(self, exception: BaseException | None = None) -> None:
        # After a rollback, SQLAlchemy would replace the connection from the application's pool, outside the transaction.
        self.engine = copy.copy(self.engine)
        vars(self.engine)["raw_connection"] = _refuse_reconnecting
        super().invalidate(exception)


def _refuse_reconnecting() -> NoReturn:
    raise ResourceClosedError("the connection of the history transaction is closed")
