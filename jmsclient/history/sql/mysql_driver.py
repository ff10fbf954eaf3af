"""Runs the history's statements on PyMySQL and mysqlclient, whatever the connection's character set, SQL mode or cursor class.

Values are written into the statement as binary literals, and text is stored as UTF-8 in binary columns. The server therefore
neither converts text nor compares it by a collation.
"""

from __future__ import annotations

import math
import sys
from base64 import b64encode
from collections.abc import Callable, Sequence
from typing import Any

from jmsclient.errors import HistoryDataError
from jmsclient.history.failures import mysql_error_number

NAME_BYTES = {"namespace": 500, "trigger_id": 1000, "source": 500, "id": 1000, "destination": 1500}
"""The maximum length of each key column. InnoDB limits the columns of an index to 3,072 bytes in all."""
_INFINITY = 1e308  # MySQL has no infinity
_BYTES_COLUMNS = ("envelope", "body_hash")
_SMALL_STATEMENT = 1 << 16
_LOST_ERRORS = (2006, 2013, 2055, 4031)
_TOO_LONG_ERRORS = (1406, 3819, 4025)
_IN_TRANSACTION_FLAG = 1


def render(statement: str, values: Sequence[Any]) -> str:
    """Replace each `?` in a statement with a literal."""
    return statement.replace("?", "%s") % tuple(map(_literal, values))


def execute(connection: Any, raw: Any, statement: str) -> tuple[Sequence[Any], int]:
    """Run a rendered statement on a SQLAlchemy or driver connection, and return its rows and the number of changed rows."""
    check_size(statement, lambda query: execute(connection, raw, query)[0])
    # The statement bypasses SQLAlchemy, whose errors would quote it with all its values.
    if raw is not connection and not connection.in_transaction():
        connection.begin()  # otherwise SQLAlchemy's commit() would do nothing
    cursor = raw.cursor(_driver(raw).cursors.Cursor)
    cursor.execute(statement)
    names = [column[0] for column in cursor.description or ()]
    result = [tuple(map(_from_column, names, row)) for row in cursor.fetchall()] if names else (), cursor.rowcount
    cursor.close()
    return result


def check_size(statement: str, query: Callable[[str], Sequence[Any]]) -> None:
    """Raise HistoryDataError if a statement is too large. The server would close the connection, which looks like an outage."""
    if len(statement) > _SMALL_STATEMENT and len(statement) + 1 >= (limit := query("SELECT @@max_allowed_packet")[0][0]):
        raise HistoryDataError(
            f"the database cannot store this message: that takes a statement of {len(statement):,} bytes, "
            f"but the server's max_allowed_packet is {limit:,}; raise that setting"
        )


def in_transaction(connection: Any, raw: Any) -> bool:
    """Return whether a connection in autocommit mode has begun a transaction."""
    if hasattr(raw, "server_status"):
        return bool(raw.server_status & _IN_TRANSACTION_FLAG)
    # mysqlclient does not report the status, but a savepoint lasts only in a transaction.
    execute(connection, raw, "SAVEPOINT jmsclient_probe")
    try:
        execute(connection, raw, "RELEASE SAVEPOINT jmsclient_probe")
    except _driver(raw).OperationalError:
        return False
    return True


def is_closed(raw: Any) -> bool:
    """Return whether a connection was closed or lost."""
    return not raw.open or is_lost(raw)


def is_lost(raw: Any) -> bool:
    """Return whether a connection has failed. PyMySQL then closes its socket, whereas mysqlclient only remembers the error."""
    if hasattr(raw, "errno"):
        return bool(raw.open) and raw.errno() in _LOST_ERRORS
    return not raw.open and not raw._closed


def is_streaming(raw: Any) -> bool:
    """Return whether an unbuffered PyMySQL cursor has unread rows, all of which the next statement would read first."""
    return bool(raw.open and getattr(getattr(raw, "_result", None), "unbuffered_active", False))


def advice_for(error: BaseException) -> str:
    """Return the text to append to a driver's error. It is empty unless the error means that a name is too long."""
    if mysql_error_number(error) not in _TOO_LONG_ERRORS or "parked_envelope" in str(error):
        return ""
    limits = ", ".join(f"{name} {size:,}" for name, size in NAME_BYTES.items())
    return f"; a name is too long for MySQL, so use a shorter one (bytes at most: {limits}; the outbox percent-encodes names)"


def _driver(raw: Any) -> Any:
    return sys.modules["MySQLdb" if hasattr(raw, "errno") else "pymysql"]


def _literal(value: Any) -> str:
    if isinstance(value, str):
        return f"x'{value.encode().hex()}'"
    if value is None:
        return "NULL"
    if isinstance(value, float):
        return f"{max(-_INFINITY, min(value, _INFINITY)):.17e}"  # the exponent makes it a DOUBLE instead of a DECIMAL
    if isinstance(value, int):
        return str(int(value))
    return f"FROM_BASE64('{b64encode(value).decode()}')"


def _from_column(name: str, value: Any) -> Any:
    if isinstance(value, bytes):
        return value if name in _BYTES_COLUMNS else value.decode()
    return math.inf if isinstance(value, float) and value >= _INFINITY else value
