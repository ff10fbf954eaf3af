"""The thread-safe and fork-safe connection to a history file.

Each use checks that the file is still in place, because other processes cannot see writes to a deleted file. A missing file makes
the history unavailable (TR-49). A replaced file is marked as having lost entries (TR-53).
"""

from __future__ import annotations

import logging
import math
import os
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from jmsclient.clock import monotonic
from jmsclient.errors import HistoryUnavailableError, StoreError
from jmsclient.events import emit
from jmsclient.history.commands import Command
from jmsclient.history.entries import depends_on_loss
from jmsclient.history.failures import history_error
from jmsclient.history.sql.drivers import inherited
from jmsclient.history.sql.sqlite.file import KIND, connect, emulate_current_format, prepare
from jmsclient.history.suggestions import trust_command
from jmsclient.system.boot_clock import BootClock
from jmsclient.system.files import create_privately, warn_if_world_accessible
from jmsclient.system.migration import may_migrate
from jmsclient.system.sqlite_files import SQLITE_ERRORS, ReplacementDetector, shared_memory_of, wal_path
from jmsclient.system.sqlite_locks import fork_locks


class SqliteConnection:
    """One connection to a history file, shared by all threads under a lock. A forked child opens its own connection.

    SQLite's file locks coordinate the processes. The constructor raises StoreError or StoreFormatError if the file is unusable, and
    leaves the file unchanged.
    """

    def __init__(self, path: Path, clock: BootClock, timeout: float) -> None:
        self.path = path
        self.migrates = may_migrate("history")
        self._clock = clock
        self._timeout = timeout
        self._lock = threading.Lock()  # guards the connection and its state; held for a whole transaction
        self._closed = False
        KIND.check_file(path)
        try:
            create_privately(path)
            self._open()
        except (*SQLITE_ERRORS, OSError) as error:
            raise KIND.open_error(path, error) from error
        fork_locks.add(path)

    def _open(self) -> None:
        warn_if_world_accessible(self.path, "history", "history")
        self._connection: sqlite3.Connection | None = None
        connection = connect(self.path, self._timeout)
        try:
            self._offset = prepare(connection, self.path, self._clock, migrate=self.migrates)
            self._lost_at = self._read_loss(self._in_current_format(connection))
            self._replacement_detector = ReplacementDetector(self.path, wal_path(self.path), shared_memory_of(self.path))
        except BaseException:
            connection.close()
            raise
        self._connection = connection
        self._process = os.getpid()

    def _in_current_format(self, connection: sqlite3.Connection) -> sqlite3.Connection:
        if not self.migrates:
            emulate_current_format(connection)
        return connection

    def now(self) -> float:
        """Return the store's time: the boot clock plus the file's offset (TR-43)."""
        return self._clock.now() + self._offset

    def since_loss(self, connection: sqlite3.Connection, command: Command, now: float) -> float:
        """Return the seconds since the last data loss, or infinity (TR-53).

        The losses that other processes have recorded are queried only if they could change the result of the command.
        """
        if depends_on_loss(command):
            self._lost_at = self._read_loss(connection)
        return now - self._lost_at

    @property
    def known_loss_age(self) -> float:
        """The seconds since the last data loss that this process has read, or infinity."""
        return self.now() - self._lost_at

    def refresh_loss(self) -> None:
        """Read again a loss that is on record, because another process may have run `trust`."""
        if self._lost_at > -math.inf:
            with self.locked() as connection:
                self._lost_at = self._read_loss(connection)

    def trust(self, connection: sqlite3.Connection) -> bool:
        """Clear the recorded losses, and return whether there were any."""
        self._lost_at = -math.inf
        return connection.execute("DELETE FROM losses").rowcount > 0

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Lend the connection in a write transaction. One time limit covers the wait for other threads and for other processes."""
        deadline = monotonic() + self._timeout
        with self.locked(deadline) as connection, connection:
            connection.execute(f"PRAGMA busy_timeout = {max(1, int((deadline - monotonic()) * 1000))}")
            connection.execute("BEGIN IMMEDIATE")
            yield connection

    @contextmanager
    def locked(self, deadline: float | None = None) -> Iterator[sqlite3.Connection]:
        """Lend the connection to this thread alone. Wait for it until `deadline`, or by default for the operation timeout."""
        acquired: list[bool] = []
        timeout = self._timeout if deadline is None else max(0.0, deadline - monotonic())
        try:
            # Acquire the lock and record the result in a single C call. An exception from a signal handler then cannot occur
            # between the two steps and leave the lock held.
            acquired.extend(map(self._lock.acquire, (True,), (timeout,)))
            if not acquired[0]:
                raise self._unavailable(f"busy for {self._timeout:g} s")
            yield self._in_current_format(self._current_connection())
        except SQLITE_ERRORS as error:
            raise history_error(f"history {str(self.path)!r}: {error}", error) from error
        finally:
            if acquired == [True]:
                self._lock.release()

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """Lend a separate connection for a long read. With a write-ahead log, it does not block writers."""
        with self.locked():
            pass  # entering `locked` checks that the file is still in place
        try:
            with closing(connect(self.path, self._timeout)) as connection:
                yield self._in_current_format(connection)
        except SQLITE_ERRORS as error:
            raise history_error(f"history {str(self.path)!r}: {error}", error) from error

    def close(self) -> None:
        """Close the connection. Idempotent."""
        with self._lock:
            if self._closed:
                return
            self._closed = True
            fork_locks.remove(self.path)
            if self._process == os.getpid() and self._connection is not None:
                self._connection.close()

    # -- called with the lock held ------------------------------------------------------------------------------------------

    def _current_connection(self) -> sqlite3.Connection:
        if self._closed:
            raise self._unavailable("it is closed")
        # A SQLite connection must not be used after a fork. The child stops using the parent's connection, but must not close it.
        if self._process != os.getpid():
            inherited.append(self._connection)
            self._connection = connect(self.path, self._timeout)
            self._process = os.getpid()
        missing = self._replacement_detector.missing()
        if missing is None and self._connection is not None:
            return self._connection
        # Do not create a new file. The old file may be moved back, and would then overwrite the new entries.
        if not self.path.exists():
            self._disconnect()
            raise self._unavailable("it was removed while in use; restore it together with its -wal file")
        if self._connection is not None:
            # Reopen only at the next use, because other processes may still write to the old files until they detect the change
            # too.
            self._disconnect()
            raise self._unavailable(f"{str(missing)!r} was removed or replaced while it was in use")
        return self._reopen(lost=missing is not None)

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _reopen(self, *, lost: bool) -> sqlite3.Connection:
        """Open the file that is now at the history's path. If `lost` is true, record and report that entries may be lost."""
        try:
            KIND.check_file(self.path)
            self._open()
        except (StoreError, OSError) as error:
            raise self._unavailable(error) from error
        assert self._connection is not None
        if lost:
            self._lost_at = self.now()
            self._connection.execute("INSERT INTO losses VALUES (?)", (self._lost_at,))
            text = (
                f"history {str(self.path)!r} was replaced: until history_ttl has passed, redelivered messages with "
                f"no entry are In Doubt or go to the resolver. If no entries were lost, run {trust_command(f'sqlite:{self.path}')}"
            )
            emit("history", "history_lost", text, level=logging.WARNING, history=str(self.path), reason="replaced")
        return self._connection

    def _read_loss(self, connection: sqlite3.Connection) -> float:
        (lost_at,) = connection.execute("SELECT max(at) FROM losses").fetchone()
        return -math.inf if lost_at is None else float(lost_at)

    def _unavailable(self, reason: object) -> HistoryUnavailableError:
        return HistoryUnavailableError(f"history {str(self.path)!r}: {reason}")
