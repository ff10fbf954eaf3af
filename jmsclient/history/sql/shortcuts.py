# ruff: noqa: S608  statements are built from constants
"""Fast paths that claim one new id, or complete one claim whose token matches. Both write the same row as `entries.apply`.

Handlers that use a `HistoryTransaction` need these statements for every message. On SQLite they save a read, and PostgreSQL plans
them in half the time of the upsert in `postgresql.py`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from jmsclient.history.entries import VERSION, Claim, Complete, Reply
from jmsclient.history.sql.drivers import driver_of, run, run_script
from jmsclient.history.sql.rows import Key
from jmsclient.history.sql.tables import StoreClock, escape

_LOCK = "SELECT pg_advisory_xact_lock(hashtextextended(?, 5064))"
_NOW = "date_part('epoch', clock_timestamp())"
_INSERT = """INSERT INTO jmsclient_entries (state, attempt, copies, version, namespace, trigger_id, source, id, token, owner,
    body_hash, fencing_token, lease_until, started_at, updated_at, expires_at)"""
_NEW_CLAIM_VALUES = f"'processing', 1, 0, {VERSION}, ?, ?, ?, ?, ?, ?, ?"
_SQLITE_CLAIM = f"{_INSERT} VALUES ({_NEW_CLAIM_VALUES}, ?, ?, ?, ?, ?) ON CONFLICT DO NOTHING"
_POSTGRESQL_CLAIM = f"""{_INSERT} SELECT {_NEW_CLAIM_VALUES}, trunc(now * 1000000), now + ?, now, now, now + ?
    FROM CAST({_NOW} + ? AS float8) AS now ON CONFLICT DO NOTHING RETURNING fencing_token"""
_COMPLETE = """UPDATE jmsclient_entries SET state = 'completed', made_over = NULL, outcome = ?,
    lease_until = {time}, updated_at = {time}, expires_at = {time}
    WHERE namespace = ? AND trigger_id = ? AND source = ? AND id = ? AND token = ? AND version = {version}
    AND state = 'processing' AND expires_at > {time} AND expires_at <> ?"""
_SQLITE_COMPLETE = _COMPLETE.format(time="?", version=VERSION)
_POSTGRESQL_COMPLETE = _COMPLETE.format(time=f"{_NOW} + ?", version=VERSION) + " RETURNING 1"


def claim_new(connection: Any, key: Key, claim: Claim, store_clock: StoreClock, preamble: Sequence[str]) -> Reply | None:
    """Insert a claim, or return None if the id has a row. PostgreSQL runs `preamble` in the same round trip."""
    owner_values = (claim.token, claim.owner, claim.body_hash)
    if driver_of(connection) == "sqlite3":
        now = store_clock.now(connection)
        fencing_token, lease_until = int(now * 1_000_000), None if claim.lease is None else now + claim.lease
        inserted = run(
            connection, _SQLITE_CLAIM, (*key, *owner_values, fencing_token, lease_until, now, now, now + claim.history_ttl)
        ).count
        return Reply(done=True, token=claim.token, fencing_token=fencing_token) if inserted else None
    parts = list(map(escape, key))
    values = (
        "\x1f".join(parts),
        *parts,
        *owner_values,
        *_as_text(claim.lease, claim.history_ttl, store_clock.server_time_offset()),
    )
    rows = run_script(connection, [*preamble, _LOCK, _POSTGRESQL_CLAIM], values)
    return Reply(done=True, token=claim.token, fencing_token=rows[0][0]) if rows else None


def complete_own(connection: Any, key: Key, completion: Complete, store_clock: StoreClock, preamble: Sequence[str]) -> bool:
    """Complete a claim, and return whether that succeeded. PostgreSQL runs `preamble` in the same round trip.

    This fast path applies only if the claim has the completion's token and no parked copy.
    """
    outcome, token, ttl = completion.outcome, completion.token, completion.history_ttl
    if driver_of(connection) == "sqlite3":
        now = store_clock.now(connection)
        return run(connection, _SQLITE_COMPLETE, (outcome, now, now, now + ttl, *key, token, now, math.inf)).count == 1
    parts = list(map(escape, key))
    offset, expiry = _as_text(store_clock.server_time_offset(), store_clock.server_time_offset() + ttl)
    values = ("\x1f".join(parts), outcome, offset, offset, expiry, *parts, token, offset, "Infinity")
    return bool(run_script(connection, [*preamble, _LOCK, _POSTGRESQL_COMPLETE], values))


def _as_text(*seconds: float | None) -> list[str | None]:
    """Convert numbers to text. PostgreSQL reads text as float8 directly, whereas a numeric literal needs an operator lookup."""
    return [None if value is None else str(value) for value in seconds]
