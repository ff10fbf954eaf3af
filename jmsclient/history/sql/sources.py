"""The connections and transactions of `SqlHistory`, from a SQLAlchemy Engine or from a function that connects."""

from __future__ import annotations

import contextlib
import contextvars
import math
import os
import random
import sqlite3
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import contextmanager
from functools import partial
from typing import Any

from jmsclient.concurrency.thread_pool import ThreadPool
from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history.contract import TransactionStyle
from jmsclient.history.failures import (
    ConnectionsExhaustedError,
    DatabaseDisconnectedError,
    causes,
    driver_error,
    is_exhausted,
    is_write_outage,
    mysql_error_number,
    sqlstate,
)
from jmsclient.history.sql.dialects import dialect_of
from jmsclient.history.sql.drivers import (
    DRIVERS,
    autocommits,
    driver_name,
    driver_of,
    errors_of,
    history_errors,
    is_closed,
    is_streaming,
    raw_connection,
    run,
    set_autocommit,
)
from jmsclient.history.sql.sqlite_pool import SqlitePool
from jmsclient.history.sql.watchdog import TICK, Watchdog, disconnect

IDLE_TIMEOUT = 5.0
"""The seconds after which an unused connection to a server is closed, long before a firewall would drop it."""
_WAS_AUTOCOMMIT = "jmsclient_was_autocommit"


def connect_error(error: Exception) -> HistoryUnavailableError:
    """Return the history error for a failed connection attempt.

    Drivers quote a connection string that they cannot parse. If the text may contain such a string, both the text and the cause are
    omitted.
    """
    text = str(driver_error(error))
    is_parse_error = type(error).__name__ == "ProgrammingError" and sqlstate(driver_error(error)) is None
    quotes_input = is_parse_error or any(mark in text for mark in ("=", "@", "://"))
    quotes_input = quotes_input and mysql_error_number(driver_error(error)) is None  # MySQL's errors name user@host
    if quotes_input:
        text = f"{type(error).__name__} (its text may contain a password and is hidden); check the connection string"
    error_class = ConnectionsExhaustedError if is_exhausted(error) else HistoryUnavailableError
    failure = error_class(f"cannot connect to the history's database: {text}")
    failure.__cause__ = None if quotes_input else error
    return failure


def reset_session(raw: Any, watchdog: Watchdog, limit: float) -> bool:
    """Undo what a transaction has changed in a driver connection's session. If that fails, disconnect it and return False."""
    dialect = dialect_of(raw)
    if not dialect.needs_reset(raw):
        return True
    try:
        with watchdog.limit(raw, limit), history_errors(raw):
            dialect.reset(raw)
    except HistoryUnavailableError:
        disconnect(raw)
        return False
    return True


class SqlSource(ABC):
    """Provides connections for transactions. Thread-safe, but a transaction belongs to the thread that began it.

    Connecting, rolling back and a handler's commit each take at most `limit` seconds.
    """

    styles: tuple[TransactionStyle, ...] = ("plain",)
    """The kinds of handler that can use the connections."""

    def __init__(self, watchdog: Watchdog, limit: float) -> None:
        self._watchdog = watchdog
        self._time_limit = limit
        self._process = os.getpid()
        self._connect_threads = _connector_pool()
        self._handler_connections: set[Any] = set()
        """The connections that handlers are using."""
        self._is_committed: dict[Any, bool] = {}
        """The lent connections, each with whether the history has committed its transaction."""
        self.direct_commits = False
        """Whether the history may send a COMMIT with its own statements, because no framework has to see the commit."""

    @contextmanager
    def transaction(
        self, limit: float | None = None, *, wait: float | None = None, writes: bool = True, flush: bool = True
    ) -> Iterator[Any]:
        """Lend a connection in a new transaction. Commit at the end of the block, or roll back if it raises.

        Args:
            limit: The time limit in seconds for one of the history's own transactions, whose driver errors become
                HistoryUnavailableError. Pass None for a handler, which may take any time and whose errors propagate.
            wait: Seconds to wait for SQLite's write lock. None uses the connection's setting.
            writes: Whether SQLite takes the write lock at the start.
            flush: If false, SQLite may commit without waiting for the disk.
        """
        connection = self._connect(for_handler=limit is None)
        raw = raw_connection(connection)
        self._is_committed[connection] = False
        try:
            with self._watchdog.limit(raw, limit or self._time_limit), history_errors(connection):
                self._begin(connection)
                if driver_of(raw) == "sqlite3":
                    self._begin_sqlite(raw, wait, writes, flush)
                if limit is not None:
                    yield connection
                    if not self._is_committed.get(connection):
                        self._commit(connection)
            if limit is None:
                self._handler_connections.add(connection)
                yield connection
                if not self._is_committed.get(connection):
                    with self._watchdog.limit(raw, self._time_limit), history_errors(connection):
                        self._commit(connection)
        except BaseException as error:
            self._roll_back(connection, raw, error)
            raise
        finally:
            self._handler_connections.discard(connection)
            self._is_committed.pop(connection, None)
        if reset_session(raw, self._watchdog, self._time_limit):
            self._release(connection)
        else:
            self._discard(connection, raw, reusable=False)

    @contextmanager
    def lend_async(self, connection: Any) -> Iterator[Any]:
        """Yield the connection through which an async handler uses the open transaction of a psycopg connection."""
        if driver_of(connection) != "psycopg":
            raise ConfigurationError("an `async def` handler's transaction needs psycopg or an AsyncEngine")
        from jmsclient.history.sql.psycopg_twins import async_twin, shared

        with shared(connection, twin := async_twin(connection)):
            yield twin

    def may_commit_directly(self, connection: Any) -> bool:
        """Return whether this source has lent the connection and allows `direct_commits`."""
        return self.direct_commits and connection in self._is_committed

    def mark_committed(self, connection: Any) -> None:
        """Record that the history has committed the transaction of a lent connection."""
        self._is_committed[connection] = True

    def close(self) -> None:
        """Close the idle connections and stop the threads that open connections."""
        self._connect_threads.shutdown(TICK)

    def _connect(self, *, for_handler: bool) -> Any:
        """Return a connection. If the server has no free connection, wait within the time limit.

        A call for a handler leaves one idle connection in the pool. Without that connection, the history could not renew the
        handlers' leases while the server has no free connection.
        """
        if self._process != os.getpid():
            self._reset_after_fork()
        waited = 0.0
        while (connection := self._take(keep_spare=for_handler and bool(self._handler_connections or not waited))) is None:
            try:
                if (connection := self._open_in_time(for_handler=for_handler)) is not None:
                    break
            except ConnectionsExhaustedError:
                if waited >= self._time_limit / 2:
                    raise
                time.sleep(pause := 0.02 + waited * random.random())  # noqa: S311  # jitter
                waited += pause
        return connection

    def _reset_after_fork(self) -> None:
        self._process, self._connect_threads = os.getpid(), _connector_pool()

    def _open_in_time(self, *, for_handler: bool) -> Any | None:
        """Run `_open` on another thread with a timeout, because the application's function or engine cannot be interrupted."""
        attempt: futures.Future[Any] = futures.Future()
        context = contextvars.copy_context()

        def connect() -> None:
            try:
                attempt.set_result(context.run(self._open))
            except BaseException as error:  # noqa: BLE001  # the future passes the error to the caller
                attempt.set_exception(error)

        self._connect_threads.submit(connect)
        try:
            return attempt.result(self._time_limit)
        except BaseException as error:
            attempt.add_done_callback(self._release_late)
            if isinstance(error, TimeoutError):
                text = f"cannot connect to the history's database: no connection within {self._time_limit:g} s"
                raise DatabaseDisconnectedError(text) from None
            raise

    def _release_late(self, attempt: futures.Future[Any]) -> None:
        if attempt.exception() is None and attempt.result() is not None:
            self._release(attempt.result())

    def _roll_back(self, connection: Any, raw: Any, error: BaseException) -> None:
        # If the handler has returned the connection to the engine, do not roll back, because another thread may be using it.
        if connection is not raw and connection.closed:
            return
        # A rollback would block forever if the handler has left a stream of rows unfinished.
        reusable = not is_streaming(raw)
        try:
            if reusable:
                with self._watchdog.limit(raw, self._time_limit):
                    # Also roll back the driver's connection, because an AUTOCOMMIT engine may skip the rollback.
                    for target in dict.fromkeys((connection, raw)):
                        with contextlib.suppress(*errors_of(connection)):
                            target.rollback()
                reusable = reset_session(raw, self._watchdog, self._time_limit)
        finally:
            # After a write outage, a new connection may reach the new primary.
            self._discard(connection, raw, reusable=reusable and not any(map(is_write_outage, causes(error))))

    def _begin_sqlite(self, raw: Any, busy_timeout: float | None, writes: bool, flush: bool) -> None:
        """Take the write lock at once, because SQLite does not wait for it in a transaction that has already read."""
        if raw.in_transaction:  # the driver began this transaction, and it is still empty
            raw.execute("COMMIT")
        self._configure_sqlite(raw, busy_timeout, flush)
        raw.execute("BEGIN IMMEDIATE" if writes else "BEGIN")

    def _configure_sqlite(self, raw: Any, busy_timeout: float | None, flush: bool) -> None:
        if busy_timeout is not None:
            raw.execute(f"PRAGMA busy_timeout = {int(busy_timeout * 1000)}")

    @abstractmethod
    def _take(self, *, keep_spare: bool) -> Any | None:
        """Return a connection that is available without contacting a server, or None. `keep_spare` leaves one connection idle."""

    @abstractmethod
    def _open(self) -> Any | None:
        """Open a connection that another thread can use, or return None if the caller must call `_take` again."""

    @abstractmethod
    def _begin(self, connection: Any) -> None: ...

    @abstractmethod
    def _commit(self, connection: Any) -> None: ...

    @abstractmethod
    def _release(self, connection: Any) -> None:
        """Keep a connection for the next transaction."""

    @abstractmethod
    def _discard(self, connection: Any, raw: Any, *, reusable: bool) -> None:
        """Dispose of a connection whose transaction has failed."""


def _connector_pool() -> ThreadPool:
    return ThreadPool("jmsclient-history-connect", math.inf)  # unlimited, so that a hanging attempt does not delay the next


class DriverSource(SqlSource):
    """Pools the connections that `connect` opens. Connections to a server move between threads, but SQLite's do not."""

    def __init__(self, connect: Callable[[], Any], watchdog: Watchdog, limit: float) -> None:
        super().__init__(watchdog, limit)
        self.direct_commits = True
        self._connect_function = connect
        self._idle: dict[Any, int] = {}
        """The idle connections, each with the timer that closes it.

        The newest is reused first, so that spare connections expire.
        """
        self._sqlite = SqlitePool()
        self._is_sqlite = _opens_sqlite(connect)
        self._closed = False

    def close(self) -> None:
        self._closed = True
        self._sqlite.close()
        self._close_idle()
        super().close()

    def _reset_after_fork(self) -> None:
        super()._reset_after_fork()
        self._idle = {}  # these connections belong to the parent process

    def _configure_sqlite(self, raw: Any, busy_timeout: float | None, flush: bool) -> None:
        if not self._sqlite.configure(raw, busy_timeout, flush):
            super()._configure_sqlite(raw, busy_timeout, flush)

    def _take(self, *, keep_spare: bool) -> Any | None:
        if self._is_sqlite:
            return self._sqlite.take() or self._create_connection()
        return None if keep_spare and len(self._idle) < 2 else self._take_idle()

    def _take_idle(self) -> Any | None:
        try:
            connection, timer = self._idle.popitem()
        except KeyError:
            return None
        self._watchdog.cancel(timer)
        return connection

    def _open(self) -> Any | None:
        connection = self._create_connection()
        if self._is_sqlite:  # only the thread that opened a SQLite connection may use it
            self._close(connection)
            return None
        return connection

    def _create_connection(self) -> Any:
        try:
            connection = self._connect_function()
        except Exception as error:  # noqa: BLE001  # the application's function may raise any error
            raise connect_error(error)  # noqa: B904  # `connect_error` sets the cause
        self._is_sqlite = driver_of(connection) == "sqlite3"
        if not self._is_sqlite:
            with self._watchdog.limit(connection, self._time_limit), history_errors(connection):
                # The connect function may have run queries, and the isolation level cannot be set in their open transaction.
                connection.commit()
        return connection

    def _begin(self, connection: Any) -> None:
        if driver_of(connection) != "sqlite3" and autocommits(connection):
            set_autocommit(connection, False)

    def _commit(self, connection: Any) -> None:
        if getattr(connection, "autocommit", None) is True:  # in this mode, sqlite3's commit() does nothing
            run(connection, "COMMIT")
        else:
            connection.commit()

    def _release(self, connection: Any) -> None:
        if not self._is_sqlite:
            self._keep(connection)
            if self._closed:
                self._close_idle()
        elif not self._sqlite.release(connection, reusable=True):
            self._close(connection)

    def _keep(self, connection: Any) -> None:
        self._idle[connection] = self._watchdog.after(IDLE_TIMEOUT, partial(self._expire, connection))

    def _expire(self, connection: Any) -> None:
        if self._idle.pop(connection, None) is None:
            return
        # Keep the last idle connection for lease renewals. If the server is at its connection limit and this connection closed, a
        # waiting handler would take its place.
        if self._handler_connections and not self._idle:
            self._keep(connection)
        else:
            self._close(connection)

    def _discard(self, connection: Any, raw: Any, *, reusable: bool) -> None:
        # After a restart or failover, every idle connection is dead too, and each would fail one more call.
        if is_closed(raw) or not reusable:
            self._close_idle()
        if not self._sqlite.release(connection, reusable=False):
            self._close(connection)

    def _close_idle(self) -> None:
        while (connection := self._take_idle()) is not None:
            self._close(connection)

    def _close(self, connection: Any) -> None:
        with contextlib.suppress(*errors_of(connection)):
            connection.close()


def _opens_sqlite(connect: Any) -> bool:
    """Return whether a function evidently opens SQLite connections. Otherwise, its first connection determines the driver."""
    function = getattr(connect, "func", connect)
    if isinstance(function, type):
        return driver_name(function) == "sqlite3"
    return function is sqlite3.connect or not (DRIVERS.keys() - {"sqlite3"}) & sys.modules.keys()


class EngineSource(SqlSource):
    """Takes connections from the pool of a SQLAlchemy Engine."""

    styles = ("plain", "Session")

    def __init__(self, engine: Any, watchdog: Watchdog, limit: float) -> None:
        super().__init__(watchdog, limit)
        self._engine = engine
        self._recently_used_until = 0.0
        """The time until which the pool counts as recently used. A commit extends it, and a failure resets it."""
        self._attempts: set[object] = set()

    def _take(self, *, keep_spare: bool) -> Any | None:
        """Take a connection on this thread if that needs no round trip to a server, which saves two thread switches.

        No round trip is needed for SQLite, or for a recently used pool that has an idle connection and does not ping it.
        """
        pool = self._engine.pool
        idle = time.monotonic() < self._recently_used_until and hasattr(pool, "checkedin") and pool.checkedin()
        ready = idle and not getattr(pool, "_pre_ping", False)
        return self._open() if ready or self._engine.dialect.name == "sqlite" else None

    def _open_in_time(self, *, for_handler: bool) -> Any | None:
        """Open a connection with a timeout, and replace the engine's pool if the attempt hangs.

        An attempt that times out although the pool had a free slot is stuck in `connect` or `pool_pre_ping`. It would occupy that
        slot for minutes.
        """
        self._attempts.add(attempt := object())
        pool, has_slot = self._engine.pool, free_slots(self._engine.pool) >= len(self._attempts)
        try:
            return super()._open_in_time(for_handler=for_handler)
        except DatabaseDisconnectedError:
            if has_slot and self._engine.pool is pool:
                self._engine.dispose()
            raise
        finally:
            self._attempts.discard(attempt)

    def _open(self) -> Any:
        try:
            connection = self._engine.connect()
        except Exception as error:  # noqa: BLE001  # the application's creator or event listeners may raise any error
            raise connect_error(error)  # noqa: B904  # `connect_error` sets the cause
        driver_of(connection)
        return connection

    def _begin(self, connection: Any) -> None:
        raw = raw_connection(connection)
        # With autocommit, SQLAlchemy would begin no transaction, and locks would be released at once.
        if autocommits(raw):
            connection.info[_WAS_AUTOCOMMIT] = True
            set_autocommit(raw, False)
        connection.begin()

    def _commit(self, connection: Any) -> None:
        connection.commit()
        self._recently_used_until = time.monotonic() + TICK

    def _release(self, connection: Any) -> None:
        with contextlib.suppress(*errors_of(connection)), contextlib.closing(connection):
            if not connection.invalidated and connection.info.pop(_WAS_AUTOCOMMIT, False):
                set_autocommit(raw_connection(connection), True)

    def _discard(self, connection: Any, raw: Any, *, reusable: bool) -> None:
        """Return a failed connection to the pool. If it was lost, SQLAlchemy's rollback has already invalidated the whole pool."""
        self._recently_used_until = 0.0
        if driver_of(raw) != "sqlite3" and (is_closed(raw) or not reusable):
            connection.invalidate()
        self._release(connection)


def free_slots(pool: Any) -> float:
    """Return how many more connections a SQLAlchemy pool can lend without waiting, or 0 if it does not count its connections."""
    if not hasattr(pool, "checkedout"):
        return 0
    overflow = getattr(pool, "_max_overflow", 0)
    return math.inf if overflow < 0 else int(pool.size() + overflow - pool.checkedout())
