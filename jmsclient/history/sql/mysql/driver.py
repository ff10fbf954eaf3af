"""Runs the history's statements on a MySQL driver, whatever the connection's character set, SQL mode or cursor class.

Values are written into the statement as binary literals, and text is stored as UTF-8 in binary columns. The server therefore
neither converts text nor compares it by a collation.
"""

from __future__ import annotations

import math
import sys
from base64 import b64encode
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from jmsclient.errors import HistoryDataError
from jmsclient.history.failures import mysql_error_number
from jmsclient.history.sql.drivers import Driver, Result

NAME_BYTES = {"namespace": 500, "trigger_id": 1000, "source": 500, "id": 1000, "destination": 1500}
"""The maximum length of each key column. InnoDB limits the columns of an index to 3,072 bytes in all."""
_INFINITY = 1e308  # MySQL has no infinity
_BYTES_COLUMNS = ("envelope", "body_hash")
_SMALL_STATEMENT = 1 << 16
_TOO_LONG_ERRORS = (1406, 3819, 4025)


class MysqlDriver(Driver):
    """A connection to MySQL or MariaDB."""

    database = "mysql"
    private_names: tuple[str, ...] = ("query",)  # the drivers' cursors send their statements through this method
    ended_advice = "; on MySQL, statements such as CREATE, ALTER and TRUNCATE commit too"
    rolls_back_on_outage = True

    @property
    def has_blocks(self) -> bool:
        """Whether the connection can run several statements in one round trip, as a compound statement.

        The protocol's multi-statement mode is not used, because it would also apply to the handler's statements.
        """
        return False

    def execute(self, statement: str, values: Sequence[Any] = ()) -> Result:
        statement = render(statement, values)
        check_size(statement, lambda query: self.execute(query).rows)
        description, rows, count = self._query(statement)
        names = [column[0] for column in description or ()]
        return Result([tuple(map(_from_column, names, row)) for row in rows], count)

    def _query(self, statement: str) -> tuple[Sequence[Any] | None, Sequence[Any], int]:
        """Return a statement's description, rows and row count. It bypasses SQLAlchemy, whose errors would quote its values."""
        self._join_transaction()
        cursor = self.raw.cursor(sys.modules[self.package].cursors.Cursor)
        cursor.execute(statement)
        result = cursor.description, cursor.fetchall() if cursor.description else (), cursor.rowcount
        cursor.close()
        return result

    @property
    def in_transaction(self) -> bool:
        # The drivers have no public status, but a savepoint lasts only in a transaction.
        self.execute("SAVEPOINT jmsclient_probe")
        try:
            self.execute("RELEASE SAVEPOINT jmsclient_probe")
        except sys.modules[self.package].OperationalError:
            return False
        return True

    @property
    def autocommit(self) -> bool:
        return bool(self.raw.get_autocommit())

    def set_autocommit(self, value: bool) -> None:
        self.raw.autocommit(value)

    @property
    def is_closed(self) -> bool:
        return not self.raw.open or self.is_lost

    def _wrappers(self) -> dict[str, Callable[..., Any]]:
        return super()._wrappers() | {"query": partial(self._call, "query", self.raw.query)}


def render(statement: str, values: Sequence[Any]) -> str:
    """Replace each `?` in a statement with a literal."""
    return statement.replace("?", "%s") % tuple(map(_literal, values))


def check_size(statement: str, query: Callable[[str], Sequence[Any]]) -> None:
    """Raise HistoryDataError if a statement is too large. The server would close the connection, which looks like an outage."""
    if len(statement) > _SMALL_STATEMENT and len(statement) + 1 >= (limit := query("SELECT @@max_allowed_packet")[0][0]):
        raise HistoryDataError(
            f"the database cannot store this message: that takes a statement of {len(statement):,} bytes, "
            f"but the server's max_allowed_packet is {limit:,}; raise that setting"
        )


def advice_for(error: BaseException) -> str:
    """Return the text to append to a driver's error. It is empty unless the error means that a name is too long."""
    if mysql_error_number(error) not in _TOO_LONG_ERRORS or "parked_envelope" in str(error):
        return ""
    limits = ", ".join(f"{name} {size:,}" for name, size in NAME_BYTES.items())
    return f"; a name is too long for MySQL, so use a shorter one (bytes at most: {limits}; the outbox percent-encodes names)"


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
