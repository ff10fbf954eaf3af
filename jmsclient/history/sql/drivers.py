"""Runs statements and translates errors for `SqlHistory` on SQLAlchemy and on each driver, without importing them."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import lru_cache
from typing import Any

from jmsclient.errors import ConfigurationError, HistoryUnavailableError, IllegalStateError, describe_error
from jmsclient.history.failures import (
    TRANSACTION_ENDED_TEXT,
    DatabaseDisconnectedError,
    causes,
    driver_error,
    history_error,
    is_write_outage,
    sqlstate,
)
from jmsclient.history.sql import mysql_driver, psycopg_scripts

DRIVERS = {
    "sqlite3": "sqlite",
    "psycopg": "postgresql",
    "psycopg2": "postgresql",
    "asyncpg": "postgresql",
    "pymysql": "mysql",
    "MySQLdb": "mysql",
}
"""The name of each supported driver's package, and of its database."""
EXPECTED_SOURCE = "a SQLAlchemy Engine, or a function that returns a sqlite3, psycopg, PyMySQL or mysqlclient connection"
TIMEOUT_MARGIN = 1.0
"""The seconds that client and server wait beyond a statement's time limit before they consider the other side dead."""

SAVEPOINT_NAME = "jmsclient_handler"
SET_SAVEPOINT = f"SAVEPOINT {SAVEPOINT_NAME}"
RELEASE_SAVEPOINT = f"RELEASE SAVEPOINT {SAVEPOINT_NAME}"
NO_SAVEPOINT_SQLSTATES = ("3B001", "25P01")
"""PostgreSQL's SQLSTATE codes for an unknown savepoint and for a missing transaction."""
ABORTED_SQLSTATE = "25P02"
ACTIVE, IN_TRANSACTION, IN_FAILED_TRANSACTION = 1, 2, 3
"""libpq's transaction states."""
_PSYCOPG2_BROKEN = 2
_BEGIN = {"sqlite": "BEGIN IMMEDIATE", "postgresql": "BEGIN ISOLATION LEVEL READ COMMITTED", "mysql": "BEGIN"}
USED_AFTER_RETURN_TEXT = "the handler has returned, so its transaction has ended; await all tasks that use the connection"
NO_TABLE_SQLSTATE = "42P01"
MISSING_TABLES_ADVICE = (
    "; the history tables do not exist: create them with jmsclient.history.sql_tables.schema, or pass create=True. "
    "If they were dropped, restore a backup, or processed messages may run again when redelivered"
)

Transaction = Callable[[], AbstractContextManager[Any]]
"""A function that lends a connection in a new transaction."""


class Result:
    """The rows of a query, or the number of rows that a statement changed."""

    __slots__ = ("count", "rows")

    def __init__(self, rows: Sequence[Any], count: int) -> None:
        self.rows = rows
        self.count = count


def driver_of(connection: Any) -> str:
    """Return the driver's name for a DB-API or SQLAlchemy connection, which is a key of `DRIVERS`.

    Raises ConfigurationError for any other driver.
    """
    if name := driver_name(raw_connection(connection).__class__):
        return name
    raise ConfigurationError(
        f"an SQL history on {type(connection).__module__}.{type(connection).__name__}: expected {EXPECTED_SOURCE}"
    )


def database_of(connection: Any) -> str:
    """Return the name of a connection's database: `sqlite`, `postgresql` or `mysql`."""
    return DRIVERS[driver_of(connection)]


@lru_cache(maxsize=32)
def driver_name(connection_class: type) -> str | None:
    """Return the supported driver that a class of connections belongs to, or None."""
    if hasattr(connection_class, "view_of"):  # a blocking view of an async connection
        return str(connection_class.view_of)
    packages = (base.__module__.partition(".")[0] for base in connection_class.__mro__)
    return next((name for name in packages if name in DRIVERS and name != "asyncpg"), None)  # asyncpg needs a view


def raw_connection(connection: Any) -> Any:
    """Return the driver's connection, unwrapping a SQLAlchemy Connection."""
    if hasattr(connection, "exec_driver_sql"):  # a SQLAlchemy Connection
        return connection.connection.driver_connection
    return connection


def run(connection: Any, statement: str, values: Sequence[Any] = ()) -> Result:
    """Run one statement with `?` placeholders in the connection's current transaction, on any supported driver."""
    driver, raw = driver_of(connection), raw_connection(connection)
    if driver == "sqlite3" and raw.row_factory is None and raw.text_factory is str:
        return _execute(connection, statement, values)
    if DRIVERS[driver] == "mysql":
        return Result(*mysql_driver.execute(connection, raw, mysql_driver.render(statement, values)))
    required = _required_settings(driver)
    original = {name: getattr(raw, name) for name in required}
    try:
        for name, value in required.items():
            setattr(raw, name, value)
        return _execute(connection, statement if driver == "sqlite3" else statement.replace("?", "%s"), values)
    finally:
        for name, value in original.items():
            setattr(raw, name, value)


def run_script(connection: Any, statements: Sequence[str], values: Sequence[Any] = ()) -> Sequence[Any]:
    """Run several PostgreSQL statements in one round trip, and return the rows of the last statement.

    The driver quotes `values` into the text, because the server can bind values only to a single statement.
    """
    raw = raw_connection(connection)
    if raw is not connection and not connection.in_transaction():
        connection.begin()  # otherwise SQLAlchemy's commit() would do nothing
    if driver_of(raw) == "psycopg":
        return psycopg_scripts.execute(raw, statements, values)
    return run(raw, "; ".join(statements), values).rows


def _required_settings(driver: str) -> dict[str, Any]:
    """Return the connection attributes that the history's statements need.

    Rows must be tuples. Statements must not be prepared, because a pooler such as PgBouncer may run the next transaction on another
    server connection.
    """
    if driver == "psycopg":
        psycopg = sys.modules[driver]
        return {"row_factory": psycopg.rows.tuple_row, "cursor_factory": psycopg.Cursor, "prepare_threshold": None}
    if driver == "sqlite3":
        return {"row_factory": None, "text_factory": str}
    return {"cursor_factory": None} if driver == "psycopg2" else {}


def _execute(connection: Any, statement: str, values: Sequence[Any]) -> Result:
    if hasattr(connection, "exec_driver_sql"):
        result = connection.exec_driver_sql(statement, tuple(values))
        return Result(result.fetchall() if result.returns_rows else (), result.rowcount)
    cursor = connection.cursor()
    try:
        cursor.execute(statement, tuple(values))
        return Result(cursor.fetchall() if cursor.description is not None else (), cursor.rowcount)
    finally:
        cursor.close()


def errors_of(connection: Any) -> tuple[type[BaseException], ...]:
    """Return the exception classes that the connection can raise. The driver's base error comes first."""
    if hasattr(connection, "exec_driver_sql"):  # after a disconnect, SQLAlchemy has no driver connection to inspect
        return (connection.dialect.dbapi.Error, OSError, sys.modules["sqlalchemy.exc"].SQLAlchemyError)
    if hasattr(connection, "view_of"):
        return tuple(connection.errors)
    return (sys.modules[driver_of(connection)].Error, OSError)


@contextmanager
def atomic(connection: Any) -> Iterator[None]:
    """Run the block in the connection's transaction, or in a new one if the connection would commit each statement."""
    raw, database = raw_connection(connection), database_of(connection)
    autocommit = autocommits(raw) or (database == "sqlite" and raw.isolation_level is None)
    if not autocommit or in_transaction(connection):
        yield
        return
    run(connection, _BEGIN[database])
    try:
        yield
    except BaseException:
        with contextlib.suppress(*errors_of(connection)):
            run(connection, "ROLLBACK")
        raise
    run(connection, "COMMIT")


def in_transaction(connection: Any) -> bool:
    """Return whether the connection has an open transaction."""
    raw, database = raw_connection(connection), database_of(connection)
    if database == "mysql":
        return mysql_driver.in_transaction(connection, raw)
    return bool(raw.in_transaction if database == "sqlite" else raw.info.transaction_status)


def autocommits(raw: Any) -> bool:
    """Return whether a driver connection is set to commit each statement."""
    return bool(raw.get_autocommit()) if database_of(raw) == "mysql" else getattr(raw, "autocommit", None) is True


def set_autocommit(raw: Any, value: bool) -> None:
    """Turn a driver connection's autocommit mode on or off."""
    if database_of(raw) == "mysql":
        raw.autocommit(value)
    else:
        raw.autocommit = value


def is_closed(raw: Any) -> bool:
    """Return whether a driver connection to a server was closed or lost."""
    return mysql_driver.is_closed(raw) if _is_mysql(raw) else bool(getattr(raw, "closed", False))


def is_streaming(raw: Any) -> bool:
    """Return whether a driver connection is in the middle of a stream of rows, so that it cannot run a statement."""
    if _is_mysql(raw):
        return mysql_driver.is_streaming(raw)
    return database_of(raw) == "postgresql" and not raw.closed and raw.info.transaction_status == ACTIVE


def socket_of(raw: Any) -> int:
    """Return the file descriptor of a driver connection's socket. Raises an exception if it has none."""
    return int((raw if hasattr(raw, "fileno") else raw._sock).fileno())  # PyMySQL has no public access to its socket


def _is_mysql(raw: Any) -> bool:
    return DRIVERS.get(driver_name(raw.__class__) or "") == "mysql"


@contextmanager
def checking_savepoint(connection: Any) -> Iterator[None]:
    """Raise IllegalStateError if releasing the savepoint fails because the handler has ended or aborted the transaction."""
    database = database_of(connection)
    try:
        yield
    except errors_of(connection) as error:
        raw = driver_error(error)
        if _is_missing_savepoint(raw):
            raise _ended_error(database) from error
        if sqlstate(raw) == ABORTED_SQLSTATE:
            raise IllegalStateError(
                "the handler caught a database error and returned, but the error has aborted its transaction; "
                "run a statement that may fail inside a savepoint"
            ) from error
        raise


@contextmanager
def handler_errors(connection: Any) -> Iterator[None]:
    """Raise HistoryUnavailableError if the handler in the block was hit by an outage of the history's database.

    The outage is detected even if the handler or its ORM has wrapped the error, or has swallowed the error of a lost connection.
    """
    raw = raw_connection(connection)
    try:
        yield
    except Exception as error:
        driver_errors = [cause for cause in causes(error) if isinstance(cause, errors_of(raw)[0])]
        reported = driver_errors[-1] if driver_errors else error
        text = f"the history's database: {type(reported).__name__}: {describe_error(reported)}"
        if is_lost(raw, connection):
            raise DatabaseDisconnectedError(text) from error
        if any(map(is_write_outage, driver_errors)):
            raise HistoryUnavailableError(text) from error
        if any(map(_is_missing_savepoint, driver_errors)):  # an ORM's savepoint has ended with the transaction
            raise _ended_error(database_of(raw)) from error
        raise
    if is_lost(raw, connection):
        raise DatabaseDisconnectedError("the history's database: the handler's connection was lost")
    # The handler has closed the connection, for example with psycopg's `with connection:`.
    if is_closed(raw) or getattr(connection, "closed", False):
        raise IllegalStateError(TRANSACTION_ENDED_TEXT)


def _is_missing_savepoint(error: BaseException) -> bool:
    return sqlstate(error) in NO_SAVEPOINT_SQLSTATES or "no such savepoint" in str(error)


def _ended_error(database: str) -> IllegalStateError:
    hint = "; on MySQL, statements such as CREATE, ALTER and TRUNCATE commit too" if database == "mysql" else ""
    return IllegalStateError(TRANSACTION_ENDED_TEXT + hint)


def is_lost(raw: Any, connection: Any = None) -> bool:
    """Return whether a driver connection has failed, as opposed to being open or closed by its user.

    psycopg2 loses this distinction when SQLAlchemy closes the connection, so the SQLAlchemy `connection` is checked too.
    """
    if getattr(connection, "invalidated", False):
        return True
    if _is_mysql(raw):
        return mysql_driver.is_lost(raw)
    return bool(getattr(raw, "broken", False) or getattr(raw, "closed", 0) == _PSYCOPG2_BROKEN)


class history_errors:  # noqa: N801  # a class, because a generator-based context manager is slower and runs per message
    """A context manager that translates driver errors into history errors."""

    def __init__(self, connection: Any) -> None:
        self._connection, self._raw = connection, raw_connection(connection)

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is None or not isinstance(error, (*errors_of(self._connection), UnicodeEncodeError)):
            return
        cause = driver_error(error)
        tables_missing = "jmsclient_" in str(cause) and (sqlstate(cause) == NO_TABLE_SQLSTATE or "no such table" in str(cause))
        advice = MISSING_TABLES_ADVICE if tables_missing else mysql_driver.advice_for(cause)
        text = f"the history's database: {type(error).__name__}: {error}{advice}"
        raise (DatabaseDisconnectedError(text) if is_lost(self._raw, self._connection) else history_error(text, error)) from error
