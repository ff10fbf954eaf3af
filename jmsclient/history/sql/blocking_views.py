"""The base of the blocking DB-API views through which the history runs its own statements on an async connection, from a thread.

A view lasts for one transaction. Each of its calls runs on the connection's event loop.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple, TypeVar

from sqlalchemy.util import greenlet_spawn

from jmsclient.history.failures import is_write_outage
from jmsclient.history.sql.loop_pool import LentConnection, LoopPool

_TRAFFIC_KEY = "jmsclient_traffic"

T = TypeVar("T")
AsyncMethod = Callable[..., Awaitable[Any]]


class StatementResult(NamedTuple):
    """The result of a statement, as a DB-API cursor reports it."""

    description: Sequence[Any] | None
    rows: Sequence[Any]
    rowcount: int


class DriverTraffic:
    """Wraps the I/O methods of one driver connection, so that the history can watch it and use it between statements."""

    def __init__(self, socket: Any) -> None:
        self.socket = socket
        self.lock = asyncio.Lock()
        self.waiting_since: float | None = None
        """The time of the last activity while the connection waits for the server, or None if it is not waiting."""
        self.was_cancelled = False
        """Whether a statement was cancelled, after which SQLAlchemy closes the connection."""
        self.outage: BaseException | None = None
        """The latest error of a statement that `is_write_outage`."""

    def exclusive(self, method: AsyncMethod) -> AsyncMethod:
        """Wrap a method so that it holds `lock`."""

        async def call(*arguments: Any, **options: Any) -> Any:
            async with self.lock:
                return await method(*arguments, **options)

        return call

    def tracked(self, method: AsyncMethod) -> AsyncMethod:
        """Wrap a method that waits for the server."""

        async def call(*arguments: Any, **options: Any) -> Any:
            self.waiting_since = time.monotonic()
            try:
                return await method(*arguments, **options)
            except asyncio.CancelledError:
                self.was_cancelled = True
                raise
            except Exception as error:
                self.outage = error if is_write_outage(error) else self.outage
                raise
            finally:
                self.waiting_since = None

        return call


class BlockingView(ABC):
    """The part of a DB-API connection that the history uses, and the activity that a transaction's monitor watches.

    Create it on the connection's event loop, and call its methods from other threads.
    """

    view_of: str
    """The key in `DRIVERS` that selects the statements and the checks for this view."""
    errors: tuple[type[BaseException], ...]
    """The exception classes that the view raises. The driver's base error comes first."""

    def __init__(self, connection: LentConnection, pool: LoopPool) -> None:
        self._connection = connection
        self._pool = pool
        self._adapter = connection.adapter
        self._driver = self._adapter.driver_connection
        if _TRAFFIC_KEY not in connection.info:
            connection.info[_TRAFFIC_KEY] = self._instrument()
        self._traffic: DriverTraffic = connection.info[_TRAFFIC_KEY]
        self._traffic.was_cancelled, self._traffic.outage = False, None

    @property
    @abstractmethod
    def closed(self) -> bool: ...

    @property
    def broken(self) -> bool:
        """Whether the connection was lost, as opposed to being open or closed after a cancellation."""
        return self.closed and not self._traffic.was_cancelled

    @property
    def waiting_since(self) -> float | None:
        return self._traffic.waiting_since

    @property
    def outage(self) -> BaseException | None:
        return self._traffic.outage

    def tracking(self) -> AbstractContextManager[None]:
        return nullcontext()

    def fileno(self) -> int:
        return -1 if self.closed else int(self._traffic.socket.fileno())

    @abstractmethod
    def begin(self) -> None:
        """Begin a transaction, even if the engine is set to autocommit."""

    def cursor(self, cursor_class: object = None) -> ViewCursor:
        return ViewCursor(lambda script, values: self._wait(self._execute(script, values)))

    def commit(self) -> None:
        self._wait(self._connection.commit())

    def rollback(self) -> None:
        async def roll_back() -> None:
            # SQLAlchemy knows of no transaction if the handler has ended it, but the history's statements may have begun another.
            await (self._connection.rollback() if self._connection.in_transaction() else greenlet_spawn(self._adapter.rollback))

        if not self.closed:
            self._wait(roll_back())

    def _wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the connection's loop. If the connection is closed, raise only the classes in `errors`."""
        try:
            return self._pool.wait(coroutine)
        except Exception as error:
            if self.closed and not isinstance(error, self.errors):  # uvloop raises RuntimeError for a closed socket
                raise ConnectionResetError(f"the connection is closed: {error}") from error
            raise

    @abstractmethod
    def _instrument(self) -> DriverTraffic:
        """Wrap the I/O methods of a new driver connection."""

    @abstractmethod
    async def _execute(self, script: str, values: Sequence[Any]) -> StatementResult:
        """Run statements with `%s` placeholders, and return the result of the last one."""


class ViewCursor:
    """The cursor of a `BlockingView`."""

    def __init__(self, execute: Callable[[str, Sequence[Any]], StatementResult]) -> None:
        self._execute = execute

    def execute(self, script: str, values: Sequence[Any] = ()) -> None:
        self.description, self._rows, self.rowcount = self._execute(script, values)

    def fetchall(self) -> Sequence[Any]:
        return self._rows

    def close(self) -> None:
        self._rows = ()
