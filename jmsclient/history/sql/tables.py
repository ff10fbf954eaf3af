"""Tables, statements and time sources of `SqlHistory`.

PostgreSQL uses the server's clock; SQLite uses the boot clock plus a stored offset (TR-43). PostgreSQL writers take an
advisory lock per entry, because a row that does not exist yet cannot be locked.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any

from jmsclient.history.sql import notices
from jmsclient.history.sql.drivers import driver_of, run
from jmsclient.history.sql.rows import COLUMNS, Key
from jmsclient.system.boot_clock import BootClock

NAMES = ("jmsclient_entries", "jmsclient_entries_expire", "jmsclient_parked", "jmsclient_clock")
TIMEOUT_MARGIN = 1.0
"""The seconds that client and server wait beyond a statement's time limit before they consider the other side dead."""
_KEY = "namespace = ? AND trigger_id = ? AND source = ? AND id = ?"
_ALL_COLUMNS = f"namespace, trigger_id, source, id, {COLUMNS}"
_UPDATES = ", ".join(f"{name} = excluded.{name}" for name in COLUMNS.split(", "))
SELECT = f"SELECT {COLUMNS} FROM jmsclient_entries WHERE {_KEY}"  # noqa: S608  # all statements here are built from constants
WRITE = (
    f"INSERT INTO jmsclient_entries ({_ALL_COLUMNS}) VALUES ({', '.join('?' * 23)}) "  # noqa: S608
    f"ON CONFLICT (namespace, trigger_id, source, id) DO UPDATE SET {_UPDATES}"
)
DELETE = f"DELETE FROM jmsclient_entries WHERE {_KEY}"  # noqa: S608
PARK = (
    "INSERT INTO jmsclient_parked (namespace, trigger_id, source, id, parked_at, delivery_count, envelope) "
    "VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (namespace, trigger_id, source, id) DO UPDATE SET "
    "parked_at = excluded.parked_at, delivery_count = excluded.delivery_count, envelope = excluded.envelope"
)
COPY = f"SELECT envelope FROM jmsclient_parked WHERE {_KEY}"  # noqa: S608
ADD = f"UPDATE jmsclient_parked SET envelope = ? WHERE {_KEY}"  # noqa: S608
APPEND = f"UPDATE jmsclient_parked SET envelope = envelope || ? WHERE {_KEY}"  # noqa: S608
UNPARK = f"DELETE FROM jmsclient_parked WHERE {_KEY}"  # noqa: S608
# CROSS JOIN makes SQLite start from the few parked messages, not from all entries. PostgreSQL plans it as any inner join.
_PARKED = """SELECT p.trigger_id, p.id, p.source, e.reason, p.delivery_count, p.parked_at, e.copies, e.owner, e.attempt, p.envelope,
        e.decision, e.decided_by, e.decided_at
    FROM jmsclient_parked p CROSS JOIN jmsclient_entries e
    WHERE e.namespace = p.namespace AND e.trigger_id = p.trigger_id AND e.source = p.source AND e.id = p.id
    AND p.namespace = ? AND (? = '' OR p.trigger_id = ?) AND {} ORDER BY p.parked_at, p.trigger_id, p.id LIMIT ?"""
UNDECIDED = _PARKED.format("(e.state = 'in_doubt' AND e.decision IS NULL OR e.state = 'processing' AND e.lease_until <= ?)")
DECIDED = _PARKED.format("e.decision IS NOT NULL AND e.lease_until <= ?")
PURGE = """DELETE FROM jmsclient_entries WHERE (namespace, trigger_id, source, id) IN
    (SELECT namespace, trigger_id, source, id FROM jmsclient_entries WHERE expires_at <= ? LIMIT ?) AND expires_at <= ?"""
EXPIRED_LEASES = "SELECT namespace, trigger_id, source, id FROM jmsclient_entries WHERE state = 'processing' AND lease_until <= ?"
STATES = (
    "SELECT state, count(*) FROM jmsclient_entries WHERE namespace = ? AND expires_at > ? AND source <> 'renewal' GROUP BY state"
)
_LOCK = """SELECT pg_advisory_xact_lock(name) FROM
    (SELECT DISTINCT hashtextextended(key, 5064) AS name FROM unnest(?::text[]) AS key ORDER BY 1) AS names"""
_SET_TIMEOUTS = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {0}; SET LOCAL statement_timeout = {0}"


def schema(dialect: str) -> list[str]:
    """Generate the history tables' definitions for a migration.

    Args:
        dialect: "postgresql" or "sqlite".

    Returns:
        The SQL statements.
    """
    blob = "BYTEA" if dialect == "postgresql" else "BLOB"
    key = "namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, source TEXT NOT NULL, id TEXT NOT NULL"
    primary_key = "PRIMARY KEY (namespace, trigger_id, source, id)"
    return [
        f"""CREATE TABLE IF NOT EXISTS jmsclient_entries ({key},
        state TEXT NOT NULL, token TEXT NOT NULL, fencing_token BIGINT NOT NULL, lease_until DOUBLE PRECISION,
        attempt INTEGER NOT NULL, started_at DOUBLE PRECISION NOT NULL, updated_at DOUBLE PRECISION NOT NULL,
        expires_at DOUBLE PRECISION NOT NULL, made_over TEXT, left_by TEXT, outcome TEXT, reason TEXT, owner TEXT,
        body_hash {blob}, copies INTEGER NOT NULL, version INTEGER NOT NULL, decision TEXT, decided_by TEXT,
        decided_at DOUBLE PRECISION, {primary_key})""",
        "CREATE INDEX IF NOT EXISTS jmsclient_entries_expire ON jmsclient_entries (expires_at)",
        f"""CREATE TABLE IF NOT EXISTS jmsclient_parked ({key}, parked_at DOUBLE PRECISION NOT NULL,
        delivery_count INTEGER NOT NULL, envelope {blob} NOT NULL, {primary_key})""",
        "CREATE TABLE IF NOT EXISTS jmsclient_clock (boot_id TEXT NOT NULL, clock_offset DOUBLE PRECISION NOT NULL)",
        notices.CREATE,
    ]


def missing(connection: Any, names: Sequence[str] = NAMES) -> bool:
    """Return whether any of the named tables or indexes is missing. This takes no locks."""
    if driver_of(connection) != "sqlite3":
        condition = " OR ".join(f"to_regclass('{name}') IS NULL" for name in names)
        return bool(run(connection, f"SELECT {condition}").rows[0][0])
    existing = {name for (name,) in run(connection, "SELECT name FROM sqlite_master").rows}
    return not existing.issuperset(names)


def create(connection: Any, statements: Sequence[str] = ()) -> None:
    """Run the given CREATE statements, or by default create all missing tables. Processes may call this concurrently."""
    is_postgresql = driver_of(connection) != "sqlite3"
    if is_postgresql:
        run(connection, "SELECT pg_advisory_xact_lock(5064)")
    for statement in statements or schema("postgresql" if is_postgresql else "sqlite"):
        run(connection, statement)


def is_in_memory(connection: Any) -> bool:
    """Return whether this is an in-memory SQLite database, which other connections may not share."""
    return driver_of(connection) == "sqlite3" and not run(connection, "PRAGMA database_list").rows[0][2]


class StoreClock:
    """Provides the store's time in seconds. `now` needs a connection in a transaction."""

    def __init__(self, clock: BootClock) -> None:
        self._clock = clock
        self._offset: float | None = None

    def server_time_offset(self) -> float:
        """Return the offset in seconds that a subclass's `now` adds to the server's time.

        Statements that read the server's clock directly must add the same offset.
        """
        return 0.0

    def now(self, connection: Any) -> float:
        if driver_of(connection) != "sqlite3":
            return float(run(connection, "SELECT extract(epoch FROM clock_timestamp())").rows[0][0])
        if self._offset is None:
            self._offset = self._load_offset(connection)
        return self._clock.now() + self._offset

    def _load_offset(self, connection: Any) -> float:
        rows = run(connection, "SELECT boot_id, clock_offset FROM jmsclient_clock").rows
        if rows and rows[0][0] == self._clock.boot_id:
            return float(rows[0][1])
        last_updated_at = run(connection, "SELECT max(updated_at) FROM jmsclient_entries").rows[0][0] or 0.0
        now = max(float(last_updated_at), self._clock.wall())
        run(connection, "DELETE FROM jmsclient_clock")
        run(connection, "INSERT INTO jmsclient_clock VALUES (?, ?)", (self._clock.boot_id, now - self._clock.now()))
        # The machine has rebooted, so all lease holders are dead.
        run(connection, "UPDATE jmsclient_entries SET lease_until = ? WHERE lease_until IS NULL OR lease_until > ?", (now, now))
        return now - self._clock.now()


def uses_snapshot(connection: Any) -> bool:
    """Return whether the open transaction fails if it writes a row that changed after its first query."""
    if driver_of(connection) == "sqlite3":
        return False
    return run(connection, "SHOW transaction_isolation").rows[0][0] in ("repeatable read", "serializable")


def renewal_key(key: Key) -> Key:
    """Return the key of the row that holds an entry's renewed lease while the entry's own row must not change."""
    namespace, trigger, source, id_ = key
    return (namespace, trigger, "renewal", f"{source}:{id_}")


def set_timeouts(connection: Any, seconds: float) -> None:
    """Limit the time of each statement in a new transaction (TR-49).

    The same round trip sets READ COMMITTED, so that the transaction sees the writes of a lock holder after it has waited for the
    lock.
    """
    if driver_of(connection) != "sqlite3":
        run(connection, timeout_statements(seconds))


def timeout_statements(seconds: float) -> str:
    """Return the PostgreSQL statements that `set_timeouts` runs."""
    return f"{_SET_TIMEOUTS.format(max(1, int(seconds * 1000)))}; {idle_timeout(seconds + TIMEOUT_MARGIN)}"


def idle_timeout(seconds: float) -> str:
    """Return the statement that makes PostgreSQL end this transaction after `seconds` of inactivity. 0 disables the timeout."""
    return f"SET LOCAL idle_in_transaction_session_timeout = {int(min(seconds * 1000, 2**31 - 1))}"


def lock_entries(connection: Any, keys: Iterable[Key]) -> None:
    """Lock these entries against other writers until the transaction ends."""
    if driver_of(connection) != "sqlite3":
        run(connection, _LOCK, (["\x1f".join(encode_key(connection, key)) for key in keys],))


def encode_key(connection: Any, key: Sequence[str]) -> Key:
    """Return a key in the form that this database stores. PostgreSQL needs escapes, because its text cannot contain NUL."""
    return tuple(key if driver_of(connection) == "sqlite3" else map(escape, key))  # type: ignore[return-value]


def escape(text: str) -> str:
    """Escape backslashes and NUL characters in a part of a key, for PostgreSQL."""
    return text.replace("\\", "\\\\").replace("\0", "\\0")


def decode_key_part(connection: Any, text: str) -> str:
    """Reverse `encode_key` for one part of a key."""
    if driver_of(connection) == "sqlite3" or "\\" not in text:
        return text
    return re.sub(r"\\(.)", lambda match: "\0" if match[1] == "0" else match[1], text)
