"""The driver sqlite3. Its connections are C objects, so a handler's calls cannot be tracked."""

from __future__ import annotations

import itertools
import os
import sqlite3
import threading
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from jmsclient.errors import ConfigurationError
from jmsclient.history.failures import causes, is_write_outage
from jmsclient.history.sql.drivers import Driver, Result
from jmsclient.history.sql.sqlite.row_checks import check_rows
from jmsclient.system.sqlite_files import ReplacementDetector, never_close
from jmsclient.system.sqlite_locks import fork_locks

_SYNCHRONOUS_NORMAL = 1
_run_numbers = itertools.count()


class Sqlite3Driver(Driver):
    """A sqlite3 connection."""

    database = "sqlite"
    package = "sqlite3"
    has_server = False
    begin_statement = "BEGIN IMMEDIATE"
    _file: _KeptFile | None = None
    _pool_timeout: int | None = None  # the busy timeout with which the connection came from the application's pool

    def check(self) -> None:
        if sqlite3.sqlite_version_info < (3, 24):
            raise ConfigurationError(f"SqlHistory needs SQLite 3.24 or later, not {sqlite3.sqlite_version}")

    def execute(self, statement: str, values: Sequence[Any] = ()) -> Result:
        if self.raw.row_factory is None and self.raw.text_factory is str:
            result = self._execute_with(self.connection, statement, values)
        else:
            result = self._execute_with(self.connection, statement, values, row_factory=None, text_factory=str)
        if result.rows:
            check_rows(result.columns, result.rows)
        return result

    @property
    def in_transaction(self) -> bool:
        return bool(self.raw.in_transaction)

    @property
    def needs_begin(self) -> bool:
        return (self.autocommit or self.raw.isolation_level is None) and not self.in_transaction

    def begin(self, *, writes: bool, wait: float | None, flush: bool) -> None:
        """Take the write lock at once, because SQLite does not wait for it in a transaction that has already read."""
        if self.in_transaction:  # the driver began this transaction, and it is still empty
            self.raw.execute("COMMIT")
        if self._file is None and self.connection is self.raw and (path := self.execute("PRAGMA database_list").rows[0][2]):
            self._file = _KeptFile(self, Path(path), wait)
        if (milliseconds := self._file and self._file.timeout if wait is None else int(wait * 1000)) is not None:
            if self.connection is not self.raw and self._pool_timeout is None:
                [(self._pool_timeout,)] = self._execute_with(self.raw, "PRAGMA busy_timeout", (), row_factory=None).rows
            self.raw.execute(f"PRAGMA busy_timeout = {milliseconds}")
        if self._file is not None and self._file.may_skip_flush:
            self.raw.execute(f"PRAGMA synchronous = {self._file.synchronous if flush else _SYNCHRONOUS_NORMAL}")
        self.raw.execute(self.begin_statement if writes else "BEGIN")

    def restore_settings(self) -> None:
        if self._pool_timeout is not None:
            self.raw.execute(f"PRAGMA busy_timeout = {self._pool_timeout}")

    def commit(self) -> None:
        if self.autocommit:  # in this mode, sqlite3's commit() does nothing
            self.execute("COMMIT")
        else:
            super().commit()

    @property
    def is_current(self) -> bool:
        return self._file is not None and self._file.process == os.getpid() and self._file.detector.missing() is None

    def close(self) -> None:
        (self._file.close if self._file else super().close)()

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


class _ThreadLifetime:
    """A thread-local value, which its thread releases as it ends."""


class _KeptFile:
    """The file and original settings of a connection that its thread keeps. The connection is closed when the thread ends."""

    def __init__(self, driver: Driver, path: Path, wait: float | None) -> None:
        self.detector = ReplacementDetector(path)
        self.process = os.getpid()
        [(self.timeout,)] = driver.execute("PRAGMA busy_timeout").rows
        if wait is not None:  # the next two queries may wait for a lock
            driver.execute(f"PRAGMA busy_timeout = {int(wait * 1000)}")
        [(self.synchronous,)] = driver.execute("PRAGMA synchronous").rows
        if has_wal := driver.execute("PRAGMA journal_mode").rows[0][0] == "wal":
            fork_locks.add(path)  # an idle connection holds file locks only in this mode
        self.may_skip_flush = has_wal and self.synchronous > _SYNCHRONOUS_NORMAL  # other modes would risk corruption
        # A traceback can keep this object alive after its thread has ended, and sqlite3 lets no other thread close the connection.
        self._local = threading.local()
        self._local.lifetime = _ThreadLifetime()
        self.close = weakref.finalize(self._local.lifetime, _close, driver.raw, self.process, path if has_wal else None)
        self.close.atexit = False


def _close(connection: sqlite3.Connection, process: int, locked_path: Path | None) -> None:
    if process != os.getpid():
        never_close(connection)
        return
    if locked_path is not None:
        fork_locks.remove(locked_path)
    with suppress(sqlite3.Error):
        connection.close()
