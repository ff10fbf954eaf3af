"""Inserts an outbox row on the application's connection or session. Imports no database library."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.history.failures import driver_error
from jmsclient.history.sql.databases import DIALECTS
from jmsclient.history.sql.dialect import dialect_named
from jmsclient.history.sql.drivers import driver_class, driver_of, is_missing_table, run
from jmsclient.history.sql.outbox import COLUMNS, INSERT, MISSING_TABLES_TEXT, ROW

_SQLALCHEMY_INSERT = f"{INSERT}({', '.join(f':{name}' for name in COLUMNS)})"


def insert(connection: Any, values: Sequence[Any]) -> None:
    """Insert a row on a blocking connection or session."""
    if _is_async(connection):
        raise ConfigurationError(f"connection=<{type(connection).__name__}> is asynchronous: use `await outbox.send_async(…)`")
    with _explain_errors():
        if _belongs_to("sqlalchemy", connection) and hasattr(connection, "execute"):
            _insert_with_sqlalchemy(connection, values)
            return
        try:
            driver_of(connection)
            connection.commit  # noqa: B018  # raises AttributeError if a cursor was passed
        except (ConfigurationError, AttributeError):
            raise ConfigurationError(
                f"connection=<{type(connection).__name__}>: expected the SQLAlchemy Session or Connection, "
                "or the psycopg, PyMySQL, mysqlclient or sqlite3 connection, of your transaction"
            ) from None
        run(connection, INSERT + ROW, values)


async def insert_async(connection: Any, values: Sequence[Any]) -> None:
    """Insert a row on an asynchronous connection or session."""
    with _explain_errors():
        if _is_async(connection) and _belongs_to("sqlalchemy", connection):
            target = connection if hasattr(connection, "run_sync") else connection()  # calling a scoped session returns its session
            await target.run_sync(_insert_with_sqlalchemy, values)
        elif _is_async(connection) and (driver := driver_class(connection.__class__)) and driver.execute_async:
            await driver.execute_async(connection, INSERT + ROW, values)
        else:
            raise ConfigurationError(
                f"connection=<{type(connection).__name__}>: expected a SQLAlchemy AsyncSession or AsyncConnection, "
                "or a psycopg AsyncConnection; use outbox.send(…) with a blocking one"
            )


def _insert_with_sqlalchemy(target: Any, values: Sequence[Any]) -> None:
    statement = sys.modules["sqlalchemy"].text(_SQLALCHEMY_INSERT)
    connection = target if hasattr(target, "exec_driver_sql") else target.connection(bind_arguments={"clause": statement})
    dialect = dialect_named(connection.dialect.name) if connection.dialect.name in DIALECTS else None
    if dialect and (rendered := dialect.render(INSERT + ROW, values, lambda query: connection.exec_driver_sql(query).all())):
        connection.exec_driver_sql(rendered)
    else:
        target.execute(statement, dict(zip(COLUMNS, values, strict=True)))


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
