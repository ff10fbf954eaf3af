"""Keeps one of the application's sqlite3 connections open per thread, because by default no other thread may use or close it."""

from __future__ import annotations

import os
import sqlite3
import sys
import threading
import weakref
from contextlib import suppress
from pathlib import Path
from typing import Any

from jmsclient.history.sql.databases import DRIVERS
from jmsclient.history.sql.drivers import run
from jmsclient.history.sql.sqlite.file import fork_locks
from jmsclient.system.sqlite_files import ReplacementDetector, never_close

_SYNCHRONOUS_NORMAL = 1


def opens_sqlite(connect: Any) -> bool:
    """Return whether a function evidently opens SQLite connections. Otherwise, its first connection determines the driver."""
    function = getattr(connect, "func", connect)
    if isinstance(function, type):
        return issubclass(function, sqlite3.Connection)
    return function is sqlite3.connect or not (DRIVERS.keys() - {"sqlite3"}) & sys.modules.keys()


class _PooledConnection:
    """A connection with the settings that the application gave it. It is closed when its thread ends."""

    def __init__(self, connection: sqlite3.Connection, path: Path, busy_timeout: float | None) -> None:
        self.connection = connection
        self.in_use = True
        self._replacement_detector = ReplacementDetector(path)
        self._process = os.getpid()
        [(self._timeout,)] = run(connection, "PRAGMA busy_timeout").rows
        self._set_timeout(busy_timeout)  # the next two queries may wait for a lock
        [(self._synchronous,)] = run(connection, "PRAGMA synchronous").rows
        [(journal,)] = run(connection, "PRAGMA journal_mode").rows
        self._wal = journal == "wal"
        if self._wal:  # an idle connection holds file locks only in WAL mode
            fork_locks.add(path)
        self.close = weakref.finalize(self, _close, connection, self._process, path if self._wal else None)
        self.close.atexit = False

    def is_current(self) -> bool:
        return self._process == os.getpid() and self._replacement_detector.missing() is None

    def _set_timeout(self, busy_timeout: float | None) -> None:
        self.connection.execute(f"PRAGMA busy_timeout = {self._timeout if busy_timeout is None else int(busy_timeout * 1000)}")

    def configure(self, busy_timeout: float | None, flush: bool) -> None:
        self._set_timeout(busy_timeout)
        if self._wal and self._synchronous > _SYNCHRONOUS_NORMAL:  # other journal modes need every flush to prevent corruption
            self.connection.execute(f"PRAGMA synchronous = {self._synchronous if flush else _SYNCHRONOUS_NORMAL}")


def _close(connection: sqlite3.Connection, process: int, locked_path: Path | None) -> None:
    if process != os.getpid():
        never_close(connection)
        return
    if locked_path is not None:
        fork_locks.remove(locked_path)
    with suppress(sqlite3.Error):
        connection.close()


class _ThreadSlot(threading.local):
    pooled: _PooledConnection | None = None


class SqlitePool:
    """Keeps one connection per thread. Thread-safe. Connections of nested transactions and in-memory databases are not kept."""

    def __init__(self) -> None:
        self._slot = _ThreadSlot()
        self._closed = False

    def take(self) -> sqlite3.Connection | None:
        """Return this thread's idle connection, unless its file was replaced or the process has forked."""
        pooled = self._slot.pooled
        if pooled is None or pooled.in_use:
            return None
        if not pooled.is_current():
            self._discard(pooled)
            return None
        pooled.in_use = True
        return pooled.connection

    def configure(self, connection: sqlite3.Connection, busy_timeout: float | None, flush: bool) -> bool:
        """Adopt the thread's first connection, and apply the next transaction's settings. Return False if it is not pooled."""
        if self._slot.pooled is None and (file := run(connection, "PRAGMA database_list").rows[0][2]):
            self._slot.pooled = _PooledConnection(connection, Path(file), busy_timeout)
        pooled = self._slot.pooled
        if pooled is None or pooled.connection is not connection:
            return False
        pooled.configure(busy_timeout, flush)
        return True

    def release(self, connection: sqlite3.Connection, *, reusable: bool) -> bool:
        """Keep or close a connection after its transaction. Return False if it is not pooled."""
        pooled = self._slot.pooled
        if pooled is None or pooled.connection is not connection:
            return False
        pooled.in_use = False
        if self._closed or not reusable:
            with suppress(sqlite3.Error):
                connection.rollback()
            self._discard(pooled)
        return True

    def close(self) -> None:
        """Close this thread's connection. The other connections are closed when their threads end."""
        self._closed = True
        if (pooled := self._slot.pooled) is not None and not pooled.in_use:
            self._discard(pooled)

    def _discard(self, pooled: _PooledConnection) -> None:
        self._slot.pooled = None
        pooled.close()
