"""Inserts and cancels outbox messages on the application's connection or session. Imports no database library."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from itertools import count
from typing import Any, TypeVar, cast

from jmsclient.concurrency.steps import run_steps, run_steps_async
from jmsclient.errors import ConfigurationError
from jmsclient.history.failures import driver_error
from jmsclient.history.outbox import EnvelopeSearch
from jmsclient.history.sql.databases import DIALECTS
from jmsclient.history.sql.dialect import Dialect, Write, dialect_named
from jmsclient.history.sql.drivers import Result, driver_class, driver_of, is_missing_table
from jmsclient.history.sql.outbox import INSERT, MISSING_TABLES_TEXT, ROW, cancel_steps

T = TypeVar("T")
Statements = Callable[[Dialect[Any]], Generator[Write, Result, T]]
"""A function that yields the statements for a database, and receives their results."""


def insert(connection: Any, values: Sequence[Any]) -> None:
    """Insert a row on a blocking connection or session."""
    _run(connection, partial(_insert_steps, values), "outbox.send")


async def insert_async(connection: Any, values: Sequence[Any]) -> None:
    """Insert a row on an asynchronous connection or session."""
    await _run_async(connection, partial(_insert_steps, values), "outbox.send")


def cancel(connection: Any, namespace: str, search: EnvelopeSearch, call: str = "outbox.cancel") -> bool:
    """Delete delayed messages as `OutboxStore.cancel` does, on a blocking connection or session."""
    return _run(connection, lambda dialect: cancel_steps(dialect, namespace, search), call)


async def cancel_async(connection: Any, namespace: str, search: EnvelopeSearch, call: str = "outbox.cancel") -> bool:
    """Delete delayed messages as `OutboxStore.cancel` does, on an asynchronous connection or session."""
    return await _run_async(connection, lambda dialect: cancel_steps(dialect, namespace, search), call)


def _insert_steps(values: Sequence[Any], _: Dialect[Any]) -> Generator[Write, Result, None]:
    yield INSERT + ROW, values


def _run(connection: Any, statements: Statements[T], call: str) -> T:
    if _is_async(connection):
        raise ConfigurationError(f"connection=<{type(connection).__name__}> is asynchronous: use `await {call}_async(…)`")
    with _explain_errors():
        if _belongs_to("sqlalchemy", connection) and hasattr(connection, "execute"):
            return _run_with_sqlalchemy(connection, statements)
        try:
            driver = driver_of(connection)
            connection.commit  # noqa: B018  # raises AttributeError if a cursor was passed
        except (ConfigurationError, AttributeError):
            raise ConfigurationError(
                f"connection=<{type(connection).__name__}>: expected the SQLAlchemy Session or Connection, "
                "or the psycopg, PyMySQL, mysqlclient or sqlite3 connection, of your transaction"
            ) from None
        return run_steps(statements(dialect_named(driver.database)), driver.execute)


async def _run_async(connection: Any, statements: Statements[T], call: str) -> T:
    with _explain_errors():
        if _is_async(connection) and _belongs_to("sqlalchemy", connection):
            target = connection if hasattr(connection, "run_sync") else connection()  # calling a scoped session returns its session
            return cast("T", await target.run_sync(_run_with_sqlalchemy, statements))
        if _is_async(connection) and (driver := driver_class(connection.__class__)) and driver.execute_async:
            return await run_steps_async(statements(dialect_named(driver.database)), partial(driver.execute_async, connection))
        raise ConfigurationError(
            f"connection=<{type(connection).__name__}>: expected a SQLAlchemy AsyncSession or AsyncConnection, "
            f"or a psycopg AsyncConnection; use {call}(…) with a blocking one"
        )


def _run_with_sqlalchemy(target: Any, statements: Statements[T]) -> T:
    # A session that routes by statement must choose the database that it writes the messages to.
    routing = {"clause": _sqlalchemy_text(INSERT + ROW)}
    connection = target if hasattr(target, "exec_driver_sql") else target.connection(bind_arguments=routing)
    # A database under another name, such as CockroachDB, may still accept the plainest SQL.
    dialect = dialect_named(connection.dialect.name if connection.dialect.name in DIALECTS else "sqlite")

    def execute(statement: str, values: Sequence[Any]) -> Result:
        if rendered := dialect.render(statement, values, lambda query: connection.exec_driver_sql(query).all()):
            result = connection.exec_driver_sql(rendered)
        else:
            parameters = {f"value{number}": value for number, value in enumerate(values)}
            runner = target if statement.startswith(INSERT) else connection  # a session could route a query to a replica
            result = runner.execute(_sqlalchemy_text(statement), parameters)
        return Result(result.all() if result.returns_rows else (), result.rowcount)

    return run_steps(statements(dialect), execute)


@cache
def _sqlalchemy_text(statement: str) -> Any:
    numbers = count()
    return sys.modules["sqlalchemy"].text(re.sub(r"\?", lambda _: f":value{next(numbers)}", statement))


def _is_async(connection: object) -> bool:
    return inspect.iscoroutinefunction(getattr(connection, "commit", None))


def _belongs_to(package: str, connection: object) -> bool:
    return any(kind.__module__.partition(".")[0] == package for kind in type(connection).__mro__)


@contextmanager
def _explain_errors() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raw = driver_error(error)
        if is_missing_table(raw, "jmsclient_outbox"):
            raise ConfigurationError(MISSING_TABLES_TEXT) from error
        if advice := "".join({dialect_named(name).advice_for(raw) for name in DIALECTS}):
            raise ConfigurationError(f"the outbox cannot store this message{advice}") from error
        raise
