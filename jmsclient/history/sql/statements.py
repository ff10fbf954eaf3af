# ruff: noqa: S608  statements are built from constants
"""The tables and statements of `SqlHistory` that several databases share. A `Dialect` replaces those that its database lacks."""

from __future__ import annotations

from jmsclient.history.commands import VERSION
from jmsclient.history.sql.rows import COLUMNS, COUNTED_STATE, RowWriter

_KEY = "namespace = ? AND trigger_id = ? AND source = ? AND id = ?"
ALL_COLUMNS = f"namespace, trigger_id, source, id, {COLUMNS}"
_UPDATES = ", ".join(f"{name} = excluded.{name}" for name in COLUMNS.split(", "))
SELECT = f"SELECT {COLUMNS} FROM jmsclient_entries WHERE {_KEY}"
WRITE = (
    f"INSERT INTO jmsclient_entries ({ALL_COLUMNS}) VALUES ({', '.join('?' * 23)}) "
    f"ON CONFLICT (namespace, trigger_id, source, id) DO UPDATE SET {_UPDATES}"
)
DELETE = f"DELETE FROM jmsclient_entries WHERE {_KEY}"
PARK = (
    "INSERT INTO jmsclient_parked (namespace, trigger_id, source, id, parked_at, delivery_count, envelope) "
    "VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (namespace, trigger_id, source, id) DO UPDATE SET "
    "parked_at = excluded.parked_at, delivery_count = excluded.delivery_count, envelope = excluded.envelope"
)
COPY = f"SELECT envelope FROM jmsclient_parked WHERE {_KEY}"
ADD = f"UPDATE jmsclient_parked SET envelope = ? WHERE {_KEY}"
APPEND = f"UPDATE jmsclient_parked SET envelope = envelope || ? WHERE {_KEY}"
UNPARK = f"DELETE FROM jmsclient_parked WHERE {_KEY}"
PARKED_INDEX = "jmsclient_entries_parked"
"""The index that lists parked messages. Tables from older releases may lack it, which only costs speed."""
CREATE_PARKED_INDEX = f"""CREATE INDEX IF NOT EXISTS {PARKED_INDEX} ON jmsclient_entries
        (namespace, trigger_id, state, decision, lease_until, source, id) WHERE state = 'in_doubt' OR decision IS NOT NULL"""
PURGE = """DELETE FROM jmsclient_entries WHERE (namespace, trigger_id, source, id) IN
    (SELECT namespace, trigger_id, source, id FROM jmsclient_entries WHERE expires_at <= ? LIMIT ?) AND expires_at <= ?"""
EXPIRED_LEASES = "SELECT namespace, trigger_id, source, id FROM jmsclient_entries WHERE state = 'processing' AND lease_until <= ?"
STATES = (
    f"SELECT {COUNTED_STATE}, count(*) FROM jmsclient_entries "
    "WHERE namespace = ? AND expires_at > ? AND source <> 'renewal' GROUP BY 1"
)
WRITER = RowWriter(delete=DELETE, write=WRITE, park=PARK, copy=COPY, add=ADD, unpark=UNPARK)

# The fast paths for one claim and one completion, which handlers that use a `HistoryTransaction` need for every message.
INSERT_CLAIM = """INSERT INTO jmsclient_entries (state, attempt, copies, version, namespace, trigger_id, source, id, token, owner,
    body_hash, fencing_token, lease_until, started_at, updated_at, expires_at)"""
NEW_CLAIM_VALUES = f"'processing', 1, 0, {VERSION}, ?, ?, ?, ?, ?, ?, ?"
COMPLETE_OWN = f"""UPDATE jmsclient_entries SET state = 'completed', made_over = NULL, outcome = ?,
    lease_until = {{time}}, updated_at = {{time}}, expires_at = {{time}}
    WHERE {_KEY} AND token = ? AND version = {VERSION} AND state = 'processing' AND expires_at > {{time}} AND expires_at <> ?"""

CREATE_NOTICES = """CREATE TABLE IF NOT EXISTS jmsclient_notices (namespace TEXT NOT NULL, subject TEXT NOT NULL,
        name TEXT NOT NULL, text TEXT NOT NULL, posted_at DOUBLE PRECISION NOT NULL, expires_at DOUBLE PRECISION NOT NULL,
        PRIMARY KEY (namespace, subject, name))"""
POST_NOTICE = """INSERT INTO jmsclient_notices VALUES (?, ?, ?, ?, ?, ?) ON CONFLICT (namespace, subject, name)
    DO UPDATE SET text = excluded.text, posted_at = excluded.posted_at, expires_at = excluded.expires_at"""

ORDER_INDEX = "jmsclient_outbox_order"
ORDER_COLUMNS = "(namespace, trigger_id, state, destination, id)"
KEY_INDEX = "jmsclient_outbox_keys"
"""The index that finds refused and held messages by key. Tables from older releases may lack it, which only costs speed."""
# The key index is built on one expression rather than on several columns, so that PostgreSQL cannot answer its queries from the
# primary key.
KEY_EXPRESSION = "namespace || ' ' || trigger_id || ' ' || destination || ' ' || state || ' ' || order_key"
_QUEUE_COLUMNS = "namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, destination TEXT NOT NULL"
MESSAGE_COLUMNS = f"""{_QUEUE_COLUMNS}, state TEXT NOT NULL DEFAULT 'waiting', order_key TEXT NOT NULL,
        stored_at DOUBLE PRECISION NOT NULL, reason TEXT"""
CREATE_LEASES = f"""CREATE TABLE IF NOT EXISTS jmsclient_outbox_leases ({_QUEUE_COLUMNS}, owner TEXT NOT NULL,
        lease_until DOUBLE PRECISION NOT NULL, PRIMARY KEY (namespace, trigger_id, destination))"""
_KEY_COLUMNS = "namespace TEXT NOT NULL, trigger_id TEXT NOT NULL, source TEXT NOT NULL, id TEXT NOT NULL"
_PRIMARY_KEY = "PRIMARY KEY (namespace, trigger_id, source, id)"
ENTRIES = f"""CREATE TABLE IF NOT EXISTS jmsclient_entries ({_KEY_COLUMNS},
        state TEXT NOT NULL, token TEXT NOT NULL, fencing_token BIGINT NOT NULL, lease_until DOUBLE PRECISION,
        attempt INTEGER NOT NULL, started_at DOUBLE PRECISION NOT NULL, updated_at DOUBLE PRECISION NOT NULL,
        expires_at DOUBLE PRECISION NOT NULL, made_over TEXT, left_by TEXT, outcome TEXT, reason TEXT, owner TEXT,
        body_hash {{blob}}, copies INTEGER NOT NULL, version INTEGER NOT NULL, decision TEXT, decided_by TEXT,
        decided_at DOUBLE PRECISION, {_PRIMARY_KEY})"""
PARKED = f"""CREATE TABLE IF NOT EXISTS jmsclient_parked ({_KEY_COLUMNS}, parked_at DOUBLE PRECISION NOT NULL,
        delivery_count INTEGER NOT NULL, envelope {{blob}} NOT NULL, {_PRIMARY_KEY})"""
_EXPIRY_INDEX = "CREATE INDEX IF NOT EXISTS jmsclient_entries_expire ON jmsclient_entries (expires_at)"
_CLOCK = "CREATE TABLE IF NOT EXISTS jmsclient_clock (boot_id TEXT NOT NULL, clock_offset DOUBLE PRECISION NOT NULL)"
HISTORY = (ENTRIES, _EXPIRY_INDEX, CREATE_PARKED_INDEX, PARKED, _CLOCK, CREATE_NOTICES)
