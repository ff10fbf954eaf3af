"""Validation, schema and time base of a SQLite history file.

The store's time is the boot clock plus an offset that is stored once per boot. The offset comes from the wall clock, or from the
last stored time if that is later. Leases therefore end with a reboot, while `history_ttl` keeps running (TR-43).
"""

from __future__ import annotations

import sqlite3
import time
from pathlib import Path

from jmsclient.clock import monotonic
from jmsclient.history.contract import OPERATION_TIMEOUT
from jmsclient.history.sql import notices, statements, tables
from jmsclient.history.sql.drivers import driver_of
from jmsclient.history.sql.sqlite.row_checks import checked_row
from jmsclient.system.boot_clock import BootClock
from jmsclient.system.sqlite_files import DatabaseKind, check_before_migration, make_durable, record_name

APPLICATION_ID = 0x4A4D5348  # "JMSH"
FORMAT = 2
KIND = DatabaseKind(name="history", application_id=APPLICATION_ID, format=FORMAT)

_ENTRIES, _PARKED = (table.format(blob="BLOB").replace("jmsclient_", "") for table in (statements.ENTRIES, statements.PARKED))
_SCHEMA = (f"{_ENTRIES} WITHOUT ROWID", _PARKED, "CREATE TABLE boot (boot_id TEXT NOT NULL, clock_offset REAL NOT NULL)")
_MIGRATE_FROM_FORMAT_1 = tuple(
    f"ALTER TABLE entries ADD COLUMN {column}" for column in ("decision TEXT", "decided_by TEXT", "decided_at REAL")
)
_FORMAT_1_VIEW = """CREATE TEMP VIEW IF NOT EXISTS entries AS
    SELECT *, NULL AS decision, NULL AS decided_by, NULL AS decided_at FROM main.entries"""
_ADDED_TABLES = {"losses": "CREATE TABLE IF NOT EXISTS losses (at REAL NOT NULL)", notices.TABLE: statements.CREATE_NOTICES}
"""Tables that a file of any format may lack."""
# Older releases gave one time to a batch, and ordered it by rowid. The index orders by `lease_until` alone, so spread the times.
_ADD_PARKED_INDEX = (
    "CREATE INDEX parked_times ON parked (parked_at)",
    """UPDATE entries SET lease_until = (
        SELECT parked_at + 1e-6 * (p.rowid - (SELECT min(rowid) FROM parked WHERE parked_at = p.parked_at)) FROM parked p
        WHERE (namespace, trigger_id, source, id) = (entries.namespace, entries.trigger_id, entries.source, entries.id))
    WHERE state = 'in_doubt' AND decision IS NOT 'join'""",
    "DROP INDEX parked_times",
    statements.CREATE_PARKED_INDEX.replace("ON jmsclient_", "ON "),
)


def connect(path: Path, wait: float = OPERATION_TIMEOUT) -> sqlite3.Connection:
    """Open an existing file with commits that survive a power failure. `wait` is the timeout for locks, in seconds."""
    uri = f"{path.as_uri()}?mode=rw"
    connection = sqlite3.connect(uri, uri=True, timeout=wait, isolation_level=None, check_same_thread=False)
    connection.row_factory = checked_row
    try:
        make_durable(connection)
    except BaseException:
        connection.close()
        raise
    return connection


def prepare(connection: sqlite3.Connection, path: Path, clock: BootClock, *, migrate: bool) -> float:
    """Create the tables of a new file, record a new boot, and return the clock's offset. Processes may call this concurrently.

    The tables are committed before the switch to a write-ahead log, so that the application id is in the main file's header.
    Without `migrate`, the tables of an existing file are not changed.
    """
    KIND.check_name(connection, path)
    with connection:
        connection.execute("BEGIN IMMEDIATE")
        application_id = connection.execute("PRAGMA application_id").fetchone()[0]
        version = connection.execute("PRAGMA user_version").fetchone()[0]
        if not connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]:
            for statement in _SCHEMA:
                connection.execute(statement)
            connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
            connection.execute(f"PRAGMA user_version = {FORMAT}")
        else:
            KIND.check_format(path, application_id, version)
            if migrate and version < FORMAT:
                check_before_migration(connection)
                for statement in _MIGRATE_FROM_FORMAT_1:
                    connection.execute(statement)
                connection.execute(f"PRAGMA user_version = {FORMAT}")
        if migrate:
            lacks_index = tables.missing(connection, [statements.PARKED_INDEX])
            for statement in (*_ADDED_TABLES.values(), *(_ADD_PARKED_INDEX if lacks_index else ())):
                connection.execute(statement)
        offset = tables.load_clock_offset(driver_of(connection), clock, "boot", "entries")
    if migrate:
        record_name(connection, path)
    _enable_wal(connection)
    return offset


def emulate_current_format(connection: sqlite3.Connection) -> None:
    """Give this connection temporary substitutes for the columns and tables that an unmigrated file lacks.

    Call it before each use: it drops the substitutes once another process has migrated the file.
    """
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    connection.execute(_FORMAT_1_VIEW if version == 1 else "DROP VIEW IF EXISTS temp.entries")
    existing = {name for (name,) in connection.execute("SELECT name FROM main.sqlite_master")}
    for name, create in _ADDED_TABLES.items():
        connection.execute(f"DROP TABLE IF EXISTS temp.{name}" if name in existing else create.replace("TABLE", "TEMP TABLE", 1))


def _enable_wal(connection: sqlite3.Connection) -> None:
    """Switch to a write-ahead log, with retries, because SQLite does not always wait for the exclusive lock that this needs."""
    deadline = monotonic() + OPERATION_TIMEOUT
    while True:
        try:
            connection.execute("PRAGMA journal_mode = WAL")
            return
        except sqlite3.OperationalError:
            if monotonic() >= deadline:
                raise
            time.sleep(0.01)
