"""The database-specific parts of `SqlHistory`, with one `Dialect` per database. Read `base.py` first."""

from __future__ import annotations

from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.history.sql.dialects.base import Dialect
from jmsclient.history.sql.dialects.postgresql import PostgresqlDialect
from jmsclient.history.sql.dialects.sqlite import SqliteDialect
from jmsclient.history.sql.drivers import database_of
from jmsclient.history.sql.mysql.dialect import MysqlDialect

DIALECTS: dict[str, Dialect] = {dialect.name: dialect for dialect in (PostgresqlDialect(), MysqlDialect(), SqliteDialect())}


def dialect_of(connection: Any) -> Dialect:
    """Return the dialect of a DB-API or SQLAlchemy connection. Raises ConfigurationError for an unsupported driver."""
    return DIALECTS[database_of(connection)]


def dialect_named(name: str) -> Dialect:
    """Return the dialect that SQLAlchemy or Django calls `name`. Raises ConfigurationError for an unsupported database."""
    if name not in (*DIALECTS, "mariadb"):
        raise ConfigurationError(f"dialect={name!r}: expected one of {', '.join(map(repr, DIALECTS))}")
    return DIALECTS["mysql" if name == "mariadb" else name]
