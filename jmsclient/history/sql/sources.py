"""The connections and transactions of `SqlHistory`, from a SQLAlchemy Engine or from a function that connects."""

from __future__ import annotations

import contextlib
import os
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from jmsclient.errors import ConfigurationError, HistoryUnavailableError
from jmsclient.history.failures import driver_error
from jmsclient.history.sql.drivers import EXPECTED, below, driver_of, errors_of, history_errors, run
from jmsclient.history.sql.sqlite_pool import SqlitePool

_WAS_AUTOCOMMIT = "jmsclient_was_autocommit"


def _connect_error(error: Exception) -> HistoryUnavailableError:
    """Describe a failed connection attempt. Drivers quote a connection string that they cannot parse, so a text that may contain
    part of one is left out, and so is the cause."""
    text = str(driver_error(error))
    quotes_input = type(error).__name__ == "ProgrammingError" or any(mark in text for mark in ("=", "@", "://"))
    if quotes_input:
        text = f"{type(error).__name__} (its text may contain a password and is hidden); check the connection string"
    failure = HistoryUnavailableError(f"cannot connect to the history's database: {text}")
    failure.__cause__ = None if quotes_input else error
    return failure


class SqlSource(ABC):
    """Connections for transactions. Thread-safe; a transaction belongs to the thread that began it."""

    @contextmanager
    def transaction(self, *, wait: float | None = None, writes: bool = True, flush: bool = True) -> Iterator[Any]:
        """A connection in a transaction of its own, which is committed at the end and rolled back by an exception. SQLite's write
        lock is waited for `wait` seconds (None: as the connection has it). Raises HistoryUnavailableError where the database fails;
        what the block raises passes. Without `flush`, SQLite may commit without waiting for the disk."""
        connection = self._connect()
        whole = False
        try:
            with history_errors(connection):
                self._begin(connection)
                if driver_of(connection) == "sqlite3":
                    self._begin_sqlite(below(connection), wait, writes, flush)
            yield connection
            with history_errors(connection):
                self._commit(connection)
            whole = True
        finally:
            self._end(connection, whole)

    def _begin_sqlite(self, raw: Any, wait: float | None, writes: bool, flush: bool) -> None:
        """Take the write lock at once, because SQLite does not wait for it in a transaction that has already read."""
        if raw.in_transaction:  # begun by the driver, and still empty
            raw.execute("COMMIT")
        self._configure_sqlite(raw, wait, flush)
        raw.execute("BEGIN IMMEDIATE" if writes else "BEGIN")

    def _configure_sqlite(self, raw: Any, wait: float | None, flush: bool) -> None:
        if wait is not None:
            raw.execute(f"PRAGMA busy_timeout = {int(wait * 1000)}")

    @abstractmethod
    def close(self) -> None:
        """Let go of what waits for the next transaction."""

    @abstractmethod
    def _connect(self) -> Any: ...

    @abstractmethod
    def _begin(self, connection: Any) -> None: ...

    @abstractmethod
    def _commit(self, connection: Any) -> None: ...

    @abstractmethod
    def _end(self, connection: Any, whole: bool) -> None:
        """Keep it for the next, if it is `whole`; else roll back and let it go."""


class DriverSource(SqlSource):
    """Reuses the connections that `connect` opens: PostgreSQL's on any thread, SQLite's on their own thread."""

    def __init__(self, connect: Callable[[], Any]) -> None:
        self._make = connect
        self._idle: deque[Any] = deque()
        self._sqlite = SqlitePool()
        self._closed = False
        self._process = os.getpid()

    def close(self) -> None:
        self._closed = True
        self._sqlite.close()
        self._close_idle()

    def _close_idle(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._close(self._idle.pop())

    def _configure_sqlite(self, raw: Any, wait: float | None, flush: bool) -> None:
        if not self._sqlite.configure(raw, wait, flush):
            super()._configure_sqlite(raw, wait, flush)

    def _connect(self) -> Any:
        if self._process != os.getpid():  # a fork's child: the parent's connections are the parent's
            self._idle, self._process = deque(), os.getpid()
        if (connection := self._sqlite.take()) is not None:
            return connection
        with contextlib.suppress(IndexError):
            return self._idle.pop()
        try:
            connection = self._make()
        except Exception as error:  # noqa: BLE001  the application's own call, which knows no error of ours
            raise _connect_error(error)  # noqa: B904  it sets the cause
        if driver_of(connection) != "sqlite3":
            with history_errors(connection):
                connection.commit()  # the function may have run setup queries, after which no isolation level can be set
        return connection

    def _begin(self, connection: Any) -> None:
        if driver_of(connection) != "sqlite3" and connection.autocommit:
            connection.autocommit = False

    def _commit(self, connection: Any) -> None:
        if getattr(connection, "autocommit", None) is True:  # of sqlite3, whose commit() then does nothing
            run(connection, "COMMIT")
        else:
            connection.commit()

    def _end(self, connection: Any, whole: bool) -> None:
        if driver_of(connection) == "sqlite3":
            if self._sqlite.release(connection, reusable=whole):
                return
        elif whole:
            self._idle.append(connection)
            if self._closed:
                self._close_idle()
            return
        elif connection.closed:  # after a server restart, each idle connection would fail one more call
            self._close_idle()
        if not whole:
            with contextlib.suppress(*errors_of(connection)):
                connection.rollback()
        self._close(connection)

    def _close(self, connection: Any) -> None:
        with contextlib.suppress(*errors_of(connection)):
            connection.close()


class EngineSource(SqlSource):
    """Connections of a SQLAlchemy Engine, from the engine's pool."""

    def __init__(self, engine: Any) -> None:
        self._engine = engine

    def close(self) -> None:
        """The engine is the application's."""

    def _connect(self) -> Any:
        try:
            connection = self._engine.connect()
        except sys.modules["sqlalchemy.exc"].SQLAlchemyError as error:
            raise _connect_error(error)  # noqa: B904  it sets the cause
        driver_of(connection)
        return connection

    def _begin(self, connection: Any) -> None:
        raw = below(connection)
        if getattr(raw, "autocommit", None) is True:  # SQLAlchemy would begin no transaction, and locks would end at once
            connection.info[_WAS_AUTOCOMMIT] = True
            raw.autocommit = False
        connection.begin()

    def _commit(self, connection: Any) -> None:
        connection.commit()

    def _end(self, connection: Any, whole: bool) -> None:
        with contextlib.suppress(*errors_of(connection)), contextlib.closing(connection):
            raw = below(connection)
            if not whole:
                raw.rollback()  # an AUTOCOMMIT engine may skip its own rollback
            if connection.info.pop(_WAS_AUTOCOMMIT, False):
                raw.autocommit = True


def open_source(source: Any) -> SqlSource:
    """Raises ConfigurationError for what gives no connections."""
    if hasattr(source, "sync_engine"):
        raise ConfigurationError("SqlHistory cannot use an AsyncEngine; pass an Engine from sqlalchemy.create_engine")
    if hasattr(source, "dialect") and hasattr(source, "connect"):
        return EngineSource(source)
    if callable(source):
        return DriverSource(source)
    raise ConfigurationError(f"SqlHistory(<{type(source).__name__}>): expected {EXPECTED}; pass a URL to open_history")
