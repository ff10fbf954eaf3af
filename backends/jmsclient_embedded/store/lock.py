"""Checks that a file is a store, and ensures that one process holds it at a time.

There are two locks, and both end with the process, even on kill -9. SQLite's lock on the store is authoritative: it holds under any
path to the file, whatever happens to the files beside it. The lock on FILE.lock identifies the process that holds the store, and
excludes library versions that use only that lock.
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

APPLICATION_ID = 0x4A4D5343  # "JMSC", the SQLite application_id that identifies a store
FORMAT = 4
"""The current store format.

Format 1 had only queues, with three settings. Before format 3, every message was stored as an envelope. Format 4 records the
defaults with which the store was created.
"""
KIND = DatabaseKind(name="store", application_id=APPLICATION_ID, format=FORMAT)
LOCK_TIMEOUT = 1.0
"""The seconds that SQLite waits for a locked file.

The wait is short. A tool that inspects the file releases the lock quickly, and another broker holds it until that broker closes.
"""


def lock_database(connection: sqlite3.Connection, path: Path) -> None:
    """Lock the store exclusively until `connection` closes. Call this before any read. Raises StoreInUseError."""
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
    """The exclusive lock on FILE.lock, which is held from `take` to `release`."""

    def __init__(self, path: Path) -> None:
        self._store = path
        self._path = path.with_name(path.name + ".lock")
        self._file = -1

    def take(self) -> None:
        """Acquire the lock and write this process's id to the lock file.

        Raises:
            StoreInUseError: Another process holds the lock. The message names that process.
            StoreError: The lock file cannot be created.
        """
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
            os.close(file)  # the previous holder deleted the file between the open and the lock, so try again
        os.ftruncate(file, 0)
        write_at(file, f"{os.getpid()}\n".encode("ascii"), 0)
        self._file = file

    def _is_current_file(self, file: int) -> bool:
        try:
            return os.path.samestat(os.fstat(file), self._path.stat())
        except FileNotFoundError:
            return False

    def release(self) -> None:
        """Delete the lock file, then unlock it. A process that opened it in between detects the deletion and creates a new file."""
        if self._file < 0:
            return
        if CAN_REMOVE_OPEN_FILES:
            if self._is_current_file(self._file):
                self._path.unlink(missing_ok=True)
            self.disown()
        else:
            self.disown()
            with suppress(PermissionError):  # another process has already opened the lock file
                self._path.unlink(missing_ok=True)

    def disown(self) -> None:
        """Close only this process's descriptor of the lock file. After a fork, the parent still holds the lock."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1
