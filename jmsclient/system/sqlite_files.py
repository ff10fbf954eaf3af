"""Validates SQLite files and detects their replacement. Other applications' files are left untouched.

Open these files only through SQLite. Closing any other descriptor drops all of this process's locks on the file; another
process may then delete the write-ahead log, and later writes are lost.
"""

from __future__ import annotations

import os
import sqlite3
import stat
import sys
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from jmsclient.errors import StoreError, StoreFormatError

HEADER_SIZE = 100
SQLITE_ERRORS = (sqlite3.Error, UnicodeDecodeError)
"""The errors of a statement. Python cannot decode SQLite's error message if it quotes a damaged schema."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DatabaseKind:
    """A type of SQLite file that the library creates.

    `name` is used in error messages, and the other fields identify the header.
    """

    name: str
    application_id: int
    format: int
    """The newest format version that this release supports."""

    def check_file(self, path: Path) -> None:
        """Check that `path` can hold a file of this kind, without modifying it. Raises StoreError or StoreFormatError."""
        try:
            self._check_writable(path)
            if path.exists() and path.stat().st_size:
                self._check_contents(path)
        except OSError as error:  # for example, the name is too long
            raise self.open_error(path, error) from error

    def _check_writable(self, path: Path) -> None:
        label = f"{self.name} {str(path)!r}"
        folder = path.parent
        if not folder.is_dir():
            raise StoreError(f"{label}: the directory {str(folder)!r} does not exist; create it first")
        if path.exists() and not stat.S_ISREG(path.stat().st_mode):
            raise StoreError(f"{label} is not a regular file; check the path")
        for target in (folder, path):
            if target.exists() and (not os.access(target, os.W_OK) or not target.stat().st_mode & 0o222):
                raise StoreError(f"{label}: {str(target)!r} is read-only; make it writable")

    def _check_contents(self, path: Path) -> None:
        label = f"{self.name} {str(path)!r}"
        try:
            application, version, is_cut = _read_header(path)
        except (sqlite3.DatabaseError, UnicodeDecodeError) as error:
            if not os.access(path, os.R_OK):
                raise StoreError(f"{label} cannot be read: {error}") from error
            if is_damage(error) or Path(f"{path}-journal").exists():
                return  # A write may be unfinished. The caller checks the format after SQLite has locked and recovered the file.
            raise StoreFormatError(f"{label} is not an SQLite file ({error}) and was not modified; check the path") from error
        self.check_format(path, application, version)
        # SQLite notices a missing page, but fills a partial one with zeros, so that its rows seem never to have existed.
        if is_cut and not _has_log(path):
            raise self.open_error(path, damage_error("it is damaged, because it ends in the middle of a page"))

    def open_error(self, path: Path, error: Exception) -> StoreError:
        """Build the error for a file that SQLite or the system failed to open."""
        label = f"{self.name} {str(path)!r}"
        if is_damage(error) or _result_code(error) in (sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR):
            reason = "its schema is damaged" if isinstance(error, UnicodeDecodeError) else error
            return StoreFormatError(
                f"{label} cannot be opened: {reason}. Keep the file. If it was copied or moved, put its {wal_path(path).name!r} "
                "beside it; otherwise run the sqlite3 shell's .recover on a copy"
            )
        return StoreError(f"{label} cannot be opened: {error}; keep its files, fix the cause and try again")

    def check_name(self, connection: sqlite3.Connection, path: Path) -> None:
        """Raise StoreError if the file was last used under another name and left a write-ahead log there.

        SQLite finds the log by the file's name. After a process is killed, its last commits exist only in that log. They would be
        lost silently if the file were opened through a hard link, or were renamed without its log.
        """
        if not connection.execute("SELECT count(*) FROM sqlite_master WHERE name = 'last_name'").fetchone()[0]:
            return
        for name, inode in connection.execute("SELECT path, inode FROM last_name").fetchall():
            with suppress(TypeError, ValueError):  # a damaged name leads to no log, and `record_name` replaces it
                # A copy of the file has another inode, and does not need the original's log.
                if inode == _inode(path) and _has_orphaned_wal(other := Path(os.fsdecode(name)), path):
                    raise StoreError(
                        f"{self.name} {str(path)!r} was previously opened as {str(other)!r}, and its latest writes are "
                        f"in {str(wal_path(other))!r}: open it by that name, renaming it back if necessary"
                    )

    def check_format(self, path: Path, application: int, version: int) -> None:
        """Refuse another program's database and a newer format. Raises StoreFormatError."""
        label = f"{self.name} {str(path)!r}"
        if application != self.application_id:
            raise StoreFormatError(f"{label} is an SQLite file of another program and was not modified; check the path")
        if version > self.format:
            raise StoreFormatError(
                f"{label} has format {version}, but this version of jmsclient supports formats up to {self.format}; "
                "use a newer jmsclient"
            )


def damage_error(text: str) -> sqlite3.DatabaseError:
    """Return SQLite's error for a damaged file, for damage that SQLite itself cannot detect."""
    error = sqlite3.DatabaseError(text)
    error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_CORRUPT, "SQLITE_CORRUPT"
    return error


def check_before_migration(connection: sqlite3.Connection) -> None:
    """Raise sqlite3.DatabaseError if the file's pages are damaged, because a migration could then overwrite readable rows."""
    if (result := connection.execute("PRAGMA quick_check(1)").fetchall()[0][0]) != "ok":
        raise damage_error(f"it is damaged, and was not migrated ({result.splitlines()[-1]})")


def is_damage(error: Exception) -> bool:
    """Return whether one of `SQLITE_ERRORS` means that the file is damaged."""
    return isinstance(error, UnicodeDecodeError) or _result_code(error) == sqlite3.SQLITE_CORRUPT


def _result_code(error: Exception) -> int:
    """Return SQLite's primary result code, or 0 for an error from elsewhere."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def _has_log(path: Path) -> bool:
    """Return whether a write-ahead log or a journal can complete an unfinished write to the file."""
    with suppress(FileNotFoundError):
        return Path(f"{path}-journal").exists() or wal_path(path).stat().st_size > 0
    return False


def _read_header(path: Path) -> tuple[int, int, bool]:
    """Read application_id, user_version and whether a used page is incomplete, without locking or changing the file.

    Raises sqlite3.DatabaseError.
    """
    if (size := path.stat().st_size) < HEADER_SIZE:
        raise sqlite3.DatabaseError("it is shorter than a header")
    with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&immutable=1", uri=True)) as connection:
        # A checkpoint writes the header first, so the header may count pages that are still only in the write-ahead log, which
        # this connection ignores. Without the pragma, SQLite reports such a file as corrupt.
        connection.execute("PRAGMA writable_schema = ON")
        names = ("application_id", "user_version", "page_size")
        application, version, page_size = (connection.execute(f"PRAGMA {name}").fetchone()[0] for name in names)
        is_cut = size % page_size > 0 and size < page_size * connection.execute("PRAGMA page_count").fetchone()[0]
        return application, version, is_cut


def record_name(connection: sqlite3.Connection, path: Path) -> None:
    """Record the database's current path and inode inside it, for `check_name`. Call this outside a transaction."""
    connection.execute("CREATE TABLE IF NOT EXISTS last_name (path BLOB NOT NULL, inode TEXT NOT NULL)")
    name = os.fsencode(path), _inode(path)
    if connection.execute("SELECT path, inode FROM last_name").fetchall() == [name]:
        return
    connection.execute("BEGIN IMMEDIATE")
    connection.execute("DELETE FROM last_name")
    connection.execute("INSERT INTO last_name VALUES (?, ?)", name)
    connection.execute("COMMIT")
    # Write the recorded name to the main file now. A process that opens the file under another name cannot see the write-ahead log.
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def make_durable(connection: sqlite3.Connection) -> None:
    """Make this connection's commits survive a power loss."""
    connection.execute("PRAGMA synchronous = FULL")
    if sys.platform == "darwin":  # a plain fsync leaves the data in the drive's cache
        connection.execute("PRAGMA fullfsync = ON")


def wal_path(path: Path) -> Path:
    """Return the path of a database's write-ahead log."""
    return path.with_name(f"{path.name}-wal")


def shared_memory_of(path: Path) -> Path:
    """Return the path of the `-shm` file, through which processes coordinate their use of the write-ahead log."""
    return path.with_name(f"{path.name}-shm")


class ReplacementDetector:
    """Detects that open files have been deleted or replaced.

    Writes to such a file still succeed, but the data is lost when the file is closed.
    """

    def __init__(self, *paths: Path) -> None:
        self._opened = [(path, _identity(path)) for path in paths]

    def missing(self) -> Path | None:
        """Return the first path that no longer refers to the opened file, or None.

        This makes one system call per file, so call it once per transaction.
        """
        return next((path for path, opened in self._opened if opened is None or _identity(path) != opened), None)


def _has_orphaned_wal(other: Path, path: Path) -> bool:
    """Return whether the name `other` has a write-ahead log that belongs to `path` but would not be found through `path`."""
    return _identity(wal_path(other)) not in (None, _identity(wal_path(path))) and _identity(other) in (None, _identity(path))


def _inode(path: Path) -> str:
    return str(path.stat().st_ino)  # stored as text, because an inode number may exceed SQLite's integer range


def _identity(path: Path) -> tuple[int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def never_close(connection: sqlite3.Connection) -> None:
    """Leak a parent's exclusive connection in a forked child, so that the child never closes it.

    SQLite assumes that the child's copy holds the lock. Closing or collecting that copy would checkpoint and delete the write-ahead
    log while the parent or another process is using the file.
    """
    import ctypes  # imported lazily, because it is rarely needed and some Python builds lack it

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(connection))
