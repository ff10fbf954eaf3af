"""The driver sqlite3. Its connections are C objects, so a handler's calls cannot be tracked."""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.history.failures import causes, is_write_outage
from jmsclient.history.sql.drivers import Driver, Result

_run_numbers = itertools.count()


class Sqlite3Driver(Driver):
    """A sqlite3 connection."""

    database = "sqlite"
    package = "sqlite3"
    has_server = False
    begin_statement = "BEGIN IMMEDIATE"

    def check(self) -> None:
        if sqlite3.sqlite_version_info < (3, 24):
            raise ConfigurationError(f"SqlHistory needs SQLite 3.24 or later, not {sqlite3.sqlite_version}")

    def execute(self, statement: str, values: Sequence[Any] = ()) -> Result:
        if self.raw.row_factory is None and self.raw.text_factory is str:
            return self._execute_with(self.connection, statement, values)
        return self._execute_with(self.connection, statement, values, row_factory=None, text_factory=str)

    @property
    def in_transaction(self) -> bool:
        return bool(self.raw.in_transaction)

    @property
    def needs_begin(self) -> bool:
        return (self.autocommit or self.raw.isolation_level is None) and not self.in_transaction

    def begin(self, *, writes: bool, wait: float | None, configure: Callable[[], bool] | None = None) -> None:
        """Take the write lock at once, because SQLite does not wait for it in a transaction that has already read."""
        if self.in_transaction:  # the driver began this transaction, and it is still empty
            self.raw.execute("COMMIT")
        if not (configure and configure()) and wait is not None:
            self.raw.execute(f"PRAGMA busy_timeout = {int(wait * 1000)}")
        self.raw.execute(self.begin_statement if writes else "BEGIN")

    def commit(self) -> None:
        if self.autocommit:  # in this mode, sqlite3's commit() does nothing
            self.execute("COMMIT")
        else:
            super().commit()

    @contextmanager
    def tracking(self) -> Iterator[None]:
        """Write a temporary row, which only a commit makes outlast the transaction."""
        self._run_number = next(_run_numbers)
        self.raw.execute("CREATE TEMPORARY TABLE IF NOT EXISTS jmsclient_run (id INTEGER PRIMARY KEY, number)")
        self.raw.execute("REPLACE INTO temp.jmsclient_run VALUES (1, ?)", (self._run_number,))
        yield

    def ended_with_commit(self) -> bool:
        with suppress(sqlite3.OperationalError):  # the table itself was rolled back
            query = "SELECT 1 FROM temp.jmsclient_run WHERE number = ?"
            return self.raw.execute(query, (self._run_number,)).fetchall() != []  # type: ignore[no-any-return]
        return False

    def outage_in(self, error: BaseException) -> BaseException | None:
        # An error does not tell its connection. A full or failing disk is assumed to be this one's, because waiting loses nothing.
        outages = [cause for cause in causes(error) if isinstance(cause, sqlite3.Error) and is_write_outage(cause)]
        if outages and "READONLY" in getattr(outages[-1], "sqlite_errorname", "") and self._accepts_writes():
            return None
        return outages[-1] if outages else None

    def _accepts_writes(self) -> bool:
        with suppress(sqlite3.Error):
            self.raw.execute("UPDATE jmsclient_entries SET state = state WHERE 0")
            return True
        return False
