"""The base of the drivers of a SQLAlchemy AsyncEngine.

The module solves two problems.

Blocking code must use an async connection. The history's code is blocking, so `run_on_loop` runs it in a greenlet on
the connection's event loop, as SQLAlchemy's `run_sync` does. There, `await_only` suspends the task instead of blocking the thread.
The history's rare calls from other threads reach that loop through `call_on`.

The history and a handler share one connection. The history owns it, and makes its calls through `AsyncDriver.as_owner`. The handler
borrows it: its calls are recorded while it runs, and refused after it has returned. A handler's statement passes these layers:

    handler_connection   SQLAlchemy's AsyncConnection
    connection           a `_LentConnection`, which cannot be closed or replaced
    `_GuardedProxy`      passes each call to the server through `AsyncDriver.guard`
    _adapter             SQLAlchemy's blocking PEP 249 interface to the async driver
    raw                  the async driver's own connection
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
from typing import Any, NoReturn, TypeVar

from sqlalchemy import Connection, util
from sqlalchemy.exc import PendingRollbackError, ResourceClosedError, SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession

from jmsclient.clock import monotonic
from jmsclient.errors import IllegalStateError
from jmsclient.history.sql.drivers import USED_AFTER_RETURN_TEXT, Driver, require
from jmsclient.history.sql.watchdog import TICK

T = TypeVar("T")
LATE_STATEMENT_POLL_INTERVAL = 0.005
"""The seconds between checks for the end of a statement that was still running when its handler returned."""
_SERVER_CALLS = frozenset(("execute", "executemany", "fetchone", "fetchmany", "fetchall", "commit", "rollback"))
"""The methods of a PEP 249 connection or cursor that may wait for the server."""
_greenlet_thread: ContextVar[int | None] = ContextVar("jmsclient_greenlet_thread", default=None)
"""The thread that is inside `run_on_loop`. A flag would not do, because `asyncio.to_thread` copies the context to its thread."""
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
    outcome = _submit(loop, function)
    if outcome is None or not _wait_for_outcome(loop, outcome):
        raise ConnectionAbortedError("the connection's event loop has ended")
    return outcome.result()


def _submit(loop: asyncio.AbstractEventLoop, function: Callable[[], T]) -> futures.Future[T] | None:
    """Start `function` in a new task on `loop`. Return None if the loop is closed."""
    coroutine = run_on_loop(function)
    try:
        return asyncio.run_coroutine_threadsafe(coroutine, loop)
    except RuntimeError:
        coroutine.close()
        return None


def _wait_for_outcome(loop: asyncio.AbstractEventLoop, outcome: futures.Future[T]) -> bool:
    """Wait until a task has returned or raised. Return False if it was cancelled, or if its loop was closed first."""
    while not (outcome.done() or loop.is_closed()):  # poll, because closing a loop does not complete its futures
        with suppress(TimeoutError, futures.CancelledError):
            outcome.exception(timeout=TICK)
    return outcome.done() and not outcome.cancelled()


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
        self._running_handler_calls = 0
        self._has_handler_returned = False
        self._owner_task: asyncio.Task[Any] | None = None
        """The task that is inside `as_owner`. `guard` attributes the calls of all other tasks to the handler."""
        guarded: Any = _GuardedProxy(pooled, self)
        super().__init__(connection=_LentConnection(engine.sync_engine, guarded), raw=pooled.driver_connection)
        self.check()

    # -- the history's calls -------------------------------------------------------------------------------------------

    def wait(self, start: Callable[[], Awaitable[T]]) -> T:
        """Await `start()` on the connection's loop, and return its result."""
        return self.as_owner(lambda: await_only(start()))

    def as_owner(self, function: Callable[[], T]) -> T:
        """Call `function` on the connection's loop, where it may use the connection even after the handler has returned."""

        def call() -> T:
            previous, self._owner_task = self._owner_task, asyncio.current_task()
            try:
                return self._call_driver(function)
            except asyncio.CancelledError:
                self.abort(self.raw)  # the server's response is still to come
                raise
            finally:
                self._owner_task = previous

        return call_on(self.loop, call)

    def commit(self) -> None:
        self.as_owner(self._transaction_holder().commit)

    def roll_back(self) -> None:
        if not self.is_closed:
            with suppress(*self.errors):
                self.as_owner(self._transaction_holder().rollback)

    def _transaction_holder(self) -> Any:
        """Return the layer that can end the transaction. SQLAlchemy forgets it if a late task of the handler tries to end it."""
        return self.connection if self.connection.in_transaction() else self._adapter

    def give_back(self, *, keep: bool) -> None:
        """Return the connection to its pool, which closes it unless `keep`. Call this in `run_on_loop`."""
        if not keep:
            self.as_owner(self.connection.invalidate)
        self.as_owner(partial(Connection.close, self.connection))  # `_LentConnection.close` would refuse

    # -- failures ------------------------------------------------------------------------------------------------------

    @staticmethod
    @abstractmethod
    def abort(raw: Any) -> None:
        """Make every call on a driver connection fail, without waiting for the server. Call this on its loop."""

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
        if not self.connection.closed:  # after `give_back`, another transaction may be using `raw`
            self.abort(self.raw)

    def has_unread_data(self) -> bool:
        """Wait until the loop, which may be blocked, has had time to read its sockets. No response is unread after that."""
        with suppress(OSError):
            call_on(self.loop, lambda: await_only(asyncio.sleep(TICK)))
        return False

    def _call_driver(self, function: Callable[[], T]) -> T:
        """Call `function`, record a cancellation, and raise an OSError instead of a RuntimeError for a closed socket."""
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
        """Lend the connection to the handler in the block. Then refuse its new statements, and wait for its running ones.

        A task that outlives the handler could otherwise run a statement after the rollback, and that statement could be committed.
        """
        try:
            yield
        finally:
            self._has_handler_returned = True
            while self._running_handler_calls and not self.loop.is_closed():
                self.wait(partial(asyncio.sleep, LATE_STATEMENT_POLL_INTERVAL))

    def guard(self, name: str, method: Callable[..., T], *arguments: Any, **options: Any) -> T:
        """Make a call that waits for the server. Pass the history's calls through, and record or refuse the handler's."""
        is_history_call = self._owner_task is not None and self._owner_task is asyncio.current_task()
        if is_history_call:
            return method(*arguments, **options)
        if self._has_handler_returned:
            raise IllegalStateError(USED_AFTER_RETURN_TEXT)
        self._running_handler_calls += 1
        try:
            return self._call(name, self._call_driver, partial(method, *arguments, **options))  # type: ignore[no-any-return]
        finally:
            self._running_handler_calls -= 1
            if self._running_handler_calls:  # `_call` has cleared `waiting_since`, but another task of the handler still waits
                self.waiting_since = monotonic()


class _GuardedProxy:
    """Stands in for a PEP 249 connection or cursor, and passes its calls to the server through `AsyncDriver.guard`."""

    def __init__(self, target: Any, driver: AsyncDriver) -> None:
        vars(self).update(_target=target, _driver=driver)  # bypasses `__setattr__`, which writes to the target

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        if name in _SERVER_CALLS:
            return partial(self._driver.guard, name, value)
        if name == "cursor":
            return lambda *arguments, **options: _GuardedProxy(value(*arguments, **options), self._driver)
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._target, name, value)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchone, None)

    def __enter__(self) -> _GuardedProxy:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _LentConnection(Connection):
    """A SQLAlchemy Connection that stays with its transaction until the history gives it back."""

    def close(self) -> None:
        raise IllegalStateError("the worker closes the connection of a history transaction; to roll back, raise an exception")

    def invalidate(self, exception: BaseException | None = None) -> None:
        # After a rollback, SQLAlchemy would replace the connection from the application's pool, outside the transaction.
        self.engine = copy.copy(self.engine)  # the application's engine must still be able to connect
        vars(self.engine)["raw_connection"] = _refuse_reconnecting
        super().invalidate(exception)


def _refuse_reconnecting() -> NoReturn:
    raise ResourceClosedError("the connection of the history transaction is closed")
