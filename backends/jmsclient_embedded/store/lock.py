"""Checks that a file is a store, and ensures that one process holds it at a time.

There are two locks, and both end with the process, even on kill -9. SQLite's lock on the store is authoritative: it holds under
any path to the file, whatever happens to the files beside it. The lock on FILE.lock identifies the holder and excludes versions
that use only that lock.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import suppress
from pathlib import Path

from jmsclient.errors import StoreError, StoreInUseError
from jmsclient.system.files import CAN_REMOVE_OPEN_FILES, open_privately, read_at, write_at
from jmsclient.system.locks import lock_exclusive
from jmsclient.system.sqlite_files import DatabaseKind

APPLICATION_ID = 0x4A4D5343  # "JMSC", SQLite's application_id of our stores
FORMAT = 4
"""1 knew queues with three settings only; before 3 every message was an envelope; 4 notes which defaults a store was made with."""
KIND = DatabaseKind(name="store", application_id=APPLICATION_ID, format=FORMAT)
LOCK_TIMEOUT = 1.0
"""Seconds that SQLite waits for whoever has the file open: nobody but a program that looks at it has it for a moment only."""


def hold(connection: sqlite3.Connection, path: Path) -> None:
    """Lock the store until this connection is closed, before anything of it is read. Raises StoreInUseError."""
    connection.execute("PRAGMA locking_mode = EXCLUSIVE")
    try:
        connection.execute("SELECT count(*) FROM sqlite_master").fetchone()
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
            raise
        raise StoreInUseError(
            f"store {str(path)!r} is in use by another process, under another file name or without its lock file; "
            f"stop that process (find it with `fuser {path}`)"
        ) from error


class StoreLock:
    """FILE.lock, held from `take` to `release`."""

    def __init__(self, path: Path) -> None:
        self._store = path
        self._path = path.with_name(path.name + ".lock")
        self._file = -1

    def take(self) -> None:
        """Raises StoreInUseError naming the process that holds it, StoreError where the file cannot be made."""
        while True:
            try:
                file = open_privately(self._path, os.O_RDWR | os.O_CREAT)
            except OSError as error:
                raise StoreError(f"store {str(self._store)!r} cannot be locked: {error}") from error
            try:
                lock_exclusive(file)
            except OSError as error:
                holder = read_at(file, 32, 0).decode("ascii", "replace").strip() or "unknown"
                os.close(file)
                raise StoreInUseError(
                    f"store {str(self._store)!r} is in use by process {holder}; stop that process, "
                    "or attach to it: add attach=yes to the URL"
                ) from error
            if self._is_current_file(file):
                break
            os.close(file)  # the last holder removed it between our open and our lock
        os.ftruncate(file, 0)
        write_at(file, f"{os.getpid()}\n".encode("ascii"), 0)
        self._file = file

    def _is_current_file(self, file: int) -> bool:
        try:
            return os.path.samestat(os.fstat(file), self._path.stat())
        except FileNotFoundError:
            return False

    def release(self) -> None:
        """Remove the file, then let go of it: whoever opened it meanwhile sees that it is gone and makes a new one."""
        if self._file < 0:
            return
        if CAN_REMOVE_OPEN_FILES:
            if self._is_current_file(self._file):
                self._path.unlink(missing_ok=True)
            self.disown()
        else:
            self.disown()
            with suppress(PermissionError):  # the next holder has opened it
                self._path.unlink(missing_ok=True)

    def disown(self) -> None:
        """Close this process's copy of the file only: after a fork the parent still holds the lock."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1
