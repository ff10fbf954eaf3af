"""The supported databases and drivers. To add a database, write a folder with its `Dialect` and `Driver`s, and register it here.

Classes are given as `folder.module:Class` and imported at their first use, because a driver's module may import its library.
"""

from __future__ import annotations

import importlib
from functools import cache
from typing import Any

DIALECTS = {
    "postgresql": "postgresql.dialect:PostgresqlDialect",
    "mysql": "mysql.dialect:MysqlDialect",
    "mariadb": "mysql.dialect:MysqlDialect",
    "sqlite": "sqlite.dialect:SqliteDialect",
}
"""The dialects, by the name of their database in SQLAlchemy and Django."""
DRIVERS = {
    "psycopg": "postgresql.psycopg:PsycopgDriver",
    "psycopg2": "postgresql.psycopg2:Psycopg2Driver",
    "pymysql": "mysql.pymysql:PymysqlDriver",
    "MySQLdb": "mysql.mysqlclient:MysqlclientDriver",
    "sqlite3": "sqlite.driver:Sqlite3Driver",
}
"""The blocking drivers, by the package that defines their connections."""
ASYNC_DRIVERS = {
    "psycopg": "postgresql.async_psycopg:AsyncPsycopgDriver",
    "asyncpg": "postgresql.asyncpg:AsyncpgDriver",
    "aiomysql": "mysql.aiomysql:AiomysqlDriver",
}
"""The drivers of an AsyncEngine, by their names in SQLAlchemy."""
EXPECTED_SOURCE = "a SQLAlchemy Engine, or a function that returns a sqlite3, psycopg, PyMySQL or mysqlclient connection"


@cache
def load(path: str) -> Any:
    """Import a registered class."""
    module, _, name = path.partition(":")
    return getattr(importlib.import_module(f"{__package__}.{module}"), name)
