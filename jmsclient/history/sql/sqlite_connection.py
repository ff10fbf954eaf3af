"""The thread-safe and fork-safe connection to a history file.

Each use checks that the file is still in place, since other processes cannot see a deleted one. A missing file makes the
history unavailable (TR-49). A replacement is marked as having lost entries (TR-53).
"""

from __future__ import annotations

import logging
import math
import os
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from jmsclient.errors import HistoryUnavailableError, StoreError
from jmsclient.events import emit
from jmsclient.history.entries import Claim
from jmsclient.history.failures import history_error
from jmsclient.history.sql.sqlite_file import KIND, connect, emulate_current_format, fork_locks, prepare, shared_memory_of
from jmsclient.system.boot_clock import BootClock
from jmsclient.system.files import create_privately, warn_if_world_accessible
from jmsclient.system.migration import may_migrate
from jmsclient.system.sqlite_files import ReplacementDetector, wal_path

_LOSS = "SELECT max(at) FROM losses"


class SqliteConnection:
    """Thread-safe: one connection and a lock, the file's own lock among processes; a fork's child gets a connection of its own.

    Raises StoreError or StoreFormatError when made, for a file that cannot be used; then nothing was written."""

    def __init__(self, path: Path, clock: BootClock, timeout: float) -> None:
        self.path = path
        self.migrates = may_migrate("history")
        self._clock = clock
        self._timeout = timeout
        self._lock = threading.Lock()  # guards what follows; held for one transaction
        self._closed = False
        KIND.check_file(path)
        try:
            create_privately(path)
            self._open()
        except (sqlite3.Error, OSError) as error:
            raise KIND.open_error(path, error) from error
        fork_locks.add(path)

    def _open(self) -> None:
        warn_if_world_accessible(self.path, "history", "history")
        self._connection: sqlite3.Connection | None = None
        connection = connect(self.path, self._timeout)
        try:
            self._offset = prepare(connection, self.path, self._clock, migrate=self.migrates)
            self._lost_at = self._read_loss(self._in_current_format(connection))
            self._in_place = ReplacementDetector(self.path, wal_path(self.path), shared_memory_of(self.path))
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
        """The file's time (TR-43)."""
        return self._clock.now() + self._offset

    def is_cautious(self, connection: sqlite3.Connection, claim: Claim, now: float) -> bool:
        """Whether the file may have lost the entry that this claim does not find (TR-53). Only where that decides about the claim
        is it worth a look at what other processes have written down."""
        if not claim.undeterred:
            self._lost_at = self._read_loss(connection)
        return now < self._lost_at + claim.history_ttl

    def trust(self, connection: sqlite3.Connection) -> bool:
        """Forget that anything was lost; whether that was written down."""
        self._lost_at = -math.inf
        return connection.execute("DELETE FROM losses").rowcount > 0

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """The time limit covers the wait for our own threads and for other processes."""
        deadline = time.monotonic() + self._timeout
        with self.locked(deadline) as connection:
            try:
                connection.execute(f"PRAGMA busy_timeout = {max(1, int((deadline - time.monotonic()) * 1000))}")
                connection.execute("BEGIN IMMEDIATE")
                yield connection
                connection.execute("COMMIT")
            finally:
                if connection.in_transaction:
                    connection.execute("ROLLBACK")

    @contextmanager
    def locked(self, deadline: float | None = None) -> Iterator[sqlite3.Connection]:
        """The connection, for one thread, which waits for it until `deadline` (None: for the time limit)."""
        acquired: list[bool] = []
        timeout = self._timeout if deadline is None else max(0.0, deadline - time.monotonic())
        try:
            # One call acquires and notes it: an exception of a signal handler comes before both or after both.
            acquired.extend(map(self._lock.acquire, (True,), (timeout,)))
            if not acquired[0]:
                raise self._unavailable(f"busy for {self._timeout:g} s")
            yield self._in_current_format(self._current_connection())
        except sqlite3.Error as error:
            raise history_error(f"history {str(self.path)!r}: {error}", error) from error
        finally:
            if acquired == [True]:
                self._lock.release()

    @contextmanager
    def reading(self) -> Iterator[sqlite3.Connection]:
        """A connection for long reads: with a write-ahead log they hold up no writer."""
        with self.locked():
            pass  # the file is there
        try:
            with closing(connect(self.path, self._timeout)) as connection:
                yield self._in_current_format(connection)
        except sqlite3.Error as error:
            raise history_error(f"history {str(self.path)!r}: {error}", error) from error

    def close(self) -> None:
        """Idempotent."""
        with self._lock:
            if self._closed:
                return
            self._closed = True
            fork_locks.remove(self.path)
            if self._process == os.getpid() and self._connection is not None:
                self._connection.close()

    # -- under the lock -----------------------------------------------------------------------------------------------------

    def _current_connection(self) -> sqlite3.Connection:
        if self._closed:
            raise self._unavailable("it is closed")
        if self._process != os.getpid():  # SQLite's connections must not cross a fork; the parent's is let go, not closed
            _INHERITED_CONNECTIONS.append(self._connection)
            self._connection = connect(self.path, self._timeout)
            self._process = os.getpid()
        missing = self._in_place.missing()
        if missing is None and self._connection is not None:
            return self._connection
        if not self.path.exists():  # it is not made here: what was moved away may come back, and would be written over ours
            self._disconnect()
            raise self._unavailable("it was removed while in use; restore it together with its -wal file")
        if self._connection is not None:
            # Not opened anew at once: other processes may be writing to what they have open, until they look as well.
            self._disconnect()
            raise self._unavailable(f"{str(missing)!r} was removed or replaced while it was in use")
        return self._reopen(lost=missing is not None)

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _reopen(self, *, lost: bool) -> sqlite3.Connection:
        """What has its place now."""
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
                "no entry are In Doubt or go to the resolver. If no entries were lost, run: jmsclient history trust URL"
            )
            emit("history", "history_lost", text, level=logging.WARNING, history=str(self.path), reason="replaced")
        return self._connection

    def _read_loss(self, connection: sqlite3.Connection) -> float:
        (at,) = connection.execute(_LOSS).fetchone()
        return -math.inf if at is None else float(at)

    def _unavailable(self, reason: object) -> HistoryUnavailableError:
        return HistoryUnavailableError(f"history {str(self.path)!r}: {reason}")


_INHERITED_CONNECTIONS: list[sqlite3.Connection | None] = []
"""Connections that a fork brought along: closing or collecting them would drop the parent's locks on the file."""
