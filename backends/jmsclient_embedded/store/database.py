"""The SQLite file of a durable broker: defines the schema, loads it at startup and writes one transaction per batch.

Use it from one thread at a time. It runs in WAL mode with synchronous=FULL, so a batch survives kill -9 and power loss once
`write` returns.
"""

from __future__ import annotations

import json
import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from jmsclient.errors import MessageFormatError, StoreError, StoreFormatError
from jmsclient.message import Content
from jmsclient.system.files import create_privately, warn_if_world_accessible
from jmsclient.system.migration import may_migrate
from jmsclient.system.sqlite_files import (
    SQLITE_ERRORS,
    ReplacementDetector,
    check_before_migration,
    damage_error,
    make_durable,
    never_close,
    record_name,
    wal_path,
)
from jmsclient_embedded.settings import REDELIVERY_LIMIT
from jmsclient_embedded.store import rows
from jmsclient_embedded.store.changes import Changes, Definition
from jmsclient_embedded.store.delivery_journal import DeliveryJournal
from jmsclient_embedded.store.lock import APPLICATION_ID, FORMAT, KIND, LOCK_TIMEOUT, StoreLock, lock_database

_MAX_NUMBER = 1 << 62  # leaves room to count on within SQLite's 64 bits
_MESSAGE_COLUMNS = 8
_SCHEMA = """
BEGIN IMMEDIATE;
PRAGMA application_id = {application};
PRAGMA user_version = {format};
CREATE TABLE store (id BLOB NOT NULL, redelivery_limit INTEGER NOT NULL);
INSERT INTO store VALUES (x'{identity}', {redelivery_limit});
CREATE TABLE queues (name TEXT PRIMARY KEY, settings TEXT NOT NULL);
CREATE TABLE messages (
    sequence INTEGER PRIMARY KEY, queue TEXT NOT NULL, count INTEGER NOT NULL,
    content BLOB NOT NULL, id TEXT, destination TEXT, priority INTEGER, timestamp REAL
);
COMMIT;
"""
_MIGRATE_TO_3 = """
BEGIN IMMEDIATE;
ALTER TABLE messages RENAME COLUMN envelope TO content;
ALTER TABLE messages ADD COLUMN id TEXT;
ALTER TABLE messages ADD COLUMN destination TEXT;
ALTER TABLE messages ADD COLUMN priority INTEGER;
ALTER TABLE messages ADD COLUMN timestamp REAL;
PRAGMA user_version = 3;
COMMIT;
"""
_MIGRATE_TO_4 = """
BEGIN IMMEDIATE;
ALTER TABLE store ADD COLUMN redelivery_limit INTEGER NOT NULL DEFAULT -1;
PRAGMA user_version = 4;
COMMIT;
"""


@dataclass(frozen=True, slots=True)
class StoredMessage:
    """A message loaded from the store.

    `interrupted` is true if the application had seen the message when the previous process crashed (transition T14).
    """

    sequence: int
    queue: str
    count: int
    content: Content
    interrupted: bool


class Store:
    """An open store file, locked for this process. Opening raises StoreError, StoreFormatError or StoreInUseError on failure.

    If the file has an older format and may not be migrated, `is_snapshot` is true: reads and writes go to a temporary copy.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.is_snapshot = False
        KIND.check_file(path)
        self._lock = StoreLock(path)
        self._lock.take()
        try:
            self._connection = self._open()
            try:
                store_id, self.redelivery_limit = self._read_identity()
                self._replacement_detector = (
                    ReplacementDetector() if self.is_snapshot else ReplacementDetector(path, wal_path(path))
                )
                self.journal = DeliveryJournal(path, store_id)
                self._merge_journal()
            except BaseException:
                self._connection.close()
                raise
        except (*SQLITE_ERRORS, OSError) as error:
            self._lock.release()
            raise KIND.open_error(path, error) from error
        except BaseException:
            self._lock.release()
            raise

    def _open(self) -> sqlite3.Connection:
        create_privately(self.path)
        warn_if_world_accessible(self.path, "embedded", "store")
        connection = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False, timeout=LOCK_TIMEOUT)
        try:
            lock_database(connection, self.path)
            make_durable(connection)
            KIND.check_name(connection, self.path)
            # Write the schema before switching to WAL mode, so that the application id is in the main file's header.
            if not connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:
                connection.executescript(
                    _SCHEMA.format(
                        application=APPLICATION_ID, format=FORMAT, identity=uuid.uuid4().hex, redelivery_limit=REDELIVERY_LIMIT
                    )
                )
            application_id = connection.execute("PRAGMA application_id").fetchone()[0]
            version = connection.execute("PRAGMA user_version").fetchone()[0]
            KIND.check_format(self.path, application_id, version)
            if version < FORMAT and not may_migrate("store"):
                self.is_snapshot = True
                with closing(connection) as original:
                    # An empty name gives a private database that SQLite deletes on close.
                    connection = sqlite3.connect("", isolation_level=None, check_same_thread=False)
                    original.backup(connection)
            else:
                if version < FORMAT:
                    check_before_migration(connection)
                record_name(connection, self.path)
            if version < 3:  # formats 1 and 2 have the same tables, so one script migrates both
                connection.executescript(_MIGRATE_TO_3)
            if version < 4:
                connection.executescript(_MIGRATE_TO_4)
            connection.execute("PRAGMA journal_mode = WAL")
        except BaseException:
            connection.close()
            raise
        return connection

    def _read_identity(self) -> tuple[bytes, int]:
        """Return the store's id and its default redelivery limit."""
        match self._connection.execute("SELECT id, redelivery_limit FROM store").fetchone():
            case bytes(store_id), int(limit) | float(limit):
                return store_id, int(min(max(limit, -1), _MAX_NUMBER))
        raise damage_error("the row of its table 'store' is missing or damaged")

    def _merge_journal(self) -> None:
        """Copy the delivery counts that a crash left in the journal into the rows, then start an empty journal."""
        raised_counts = []
        for sequence, count in self.journal.read().items():
            if not (_is_counter(sequence) and _is_counter(count)):  # the record is damaged
                continue
            row = self._connection.execute("SELECT count FROM messages WHERE sequence = ?", (sequence,)).fetchone()
            if row is not None and _is_counter(row[0]) and row[0] < count:
                raised_counts.append((sequence, count))
        self._interrupted = {sequence for sequence, _ in raised_counts}
        self.write(Changes(counts=dict(raised_counts)))
        if not self.is_snapshot:
            self.journal.start()

    def definitions(self) -> dict[str, Definition]:
        """Return the definitions of destinations, quotas and subscriptions by key. Raises StoreFormatError for an invalid row."""
        try:
            return {name: json.loads(text) for name, text in self._connection.execute("SELECT name, settings FROM queues")}
        except (ValueError, TypeError, RecursionError, sqlite3.Error) as error:
            raise StoreFormatError(f"store {str(self.path)!r}: a definition cannot be read: {error}") from error

    def load(self) -> Iterator[StoredMessage]:
        """Yield all messages in sequence order. Raises StoreFormatError for an invalid row."""
        sequence: int | str = "?"  # shown in the error if SQLite cannot read the row at all
        try:
            for row in self._connection.execute("SELECT * FROM messages ORDER BY sequence"):
                sequence = row[0]
                if len(row) != _MESSAGE_COLUMNS or not (_is_counter(sequence) and isinstance(row[1], str) and _is_counter(row[2])):
                    raise MessageFormatError(f"its sequence number, queue or delivery count is damaged: {row[:3]!r:.100}")
                yield StoredMessage(row[0], row[1], row[2], rows.read(*row[3:]), sequence in self._interrupted)
                sequence = "?"
        except (MessageFormatError, *SQLITE_ERRORS) as error:
            raise StoreFormatError(f"store {str(self.path)!r}: message {sequence} cannot be read: {error}") from error

    def write(self, changes: Changes) -> None:
        """Write `changes` atomically and durably. On failure, raise StoreError and leave the store unchanged."""
        if not changes:
            return
        missing = self._replacement_detector.missing()
        if missing is not None:
            raise StoreError(
                f"{str(missing)!r} was removed or replaced while the store was open, so nothing is stored any more; put the file "
                "back, or close all connections to the store and connect again"
            )
        connection = self._connection
        try:
            statements = changes.statements()
            if len(statements) == 1:  # the common case: a single statement needs no explicit transaction
                connection.execute(*statements[0])
            else:
                connection.execute("BEGIN IMMEDIATE")
                for statement, values in statements:
                    connection.execute(statement, values)
                connection.execute("COMMIT")
        except Exception as error:  # report any error as a StoreError, so that the store's thread survives and fails the waiters
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise StoreError(f"store {str(self.path)!r} could not be written: {error}; nothing of the batch is stored") from error
        if changes.counts or changes.deletes:
            self.journal.forget(changes.counts, changes.deletes)

    def close(self) -> None:
        """Close the database, which checkpoints its WAL, and release the lock. Idempotent."""
        try:
            self._connection.close()
            # A snapshot never writes the journal's counts to the original file, so its journal must be kept.
            if not self.is_snapshot:
                self.journal.close()
        finally:
            self._lock.release()

    def disown(self) -> None:
        """Disown the store in a forked child.

        Only the child's copy of the lock is closed, because the parent still uses the files.
        """
        self._lock.disown()
        self.journal.disown()
        never_close(self._connection)


def _is_counter(value: object) -> bool:
    return isinstance(value, int) and 0 <= value < _MAX_NUMBER
