# ruff: noqa: S608  statements are built from constants
"""Reads and writes many history entries on PostgreSQL in a fixed number of round trips.

One upsert performs the two common transitions: claiming a new id, and completing a claim with its own token. A second one replaces
unchanged records. They must write the same rows as `entries.apply`, which handles all other commands. No query plan depends on
table statistics, because they lag behind a growing history.
"""

from __future__ import annotations

import json
import math
import re
from collections import Counter
from collections.abc import Sequence
from itertools import groupby
from typing import Any

from jmsclient.history.commands import VERSION, Claim, Command, Complete, Replace, Reply, State
from jmsclient.history.sql.drivers import TIMEOUT_MARGIN
from jmsclient.history.sql.rows import COLUMNS, Key
from jmsclient.history.sql.statements import ALL_COLUMNS, UNPARK, WRITE

NO_FLUSH = "SET LOCAL synchronous_commit = off"
_SET_TIMEOUTS = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {0}; SET LOCAL statement_timeout = {0}"
# All releases take these locks in the same order, so that workers of different versions do not deadlock.
_NAMES = "SELECT hashtextextended(json_array_elements_text(?), 5064) AS name {} ORDER BY 1"
_LOCK = f"SELECT count(pg_advisory_xact_lock(name)) FROM ({_NAMES}) AS names"
LOCK = _LOCK.format("")
_UPSERT = f"""INSERT INTO jmsclient_entries AS e (namespace, trigger_id, source, id, state, token, fencing_token, lease_until,
        attempt, started_at, updated_at, expires_at, outcome, owner, body_hash, copies, version)
    SELECT namespace, trigger, source, unnest(ids), state, unnest(tokens), trunc(now * 1000000), now + lease,
        1, now, now, now + ttl, outcome, owner, decode(unnest(hashes), 'hex'), 0, {VERSION}
    FROM (SELECT date_part('epoch', clock_timestamp()) + {{}} AS now {{}}) AS clock, json_to_recordset(?) AS batch (namespace text,
        trigger text, source text, state text, lease float8, ttl float8, outcome text, owner text, hashes text[],
        ids text[], tokens text[])
    ON CONFLICT (namespace, trigger_id, source, id) DO UPDATE SET state = 'completed', outcome = excluded.outcome,
        made_over = NULL, lease_until = excluded.lease_until, updated_at = excluded.updated_at, expires_at = excluded.expires_at
    WHERE excluded.state = 'completed' AND e.state = 'processing' AND e.token = excluded.token AND e.version = {VERSION}
        AND e.expires_at > excluded.updated_at AND e.expires_at <> 'Infinity'
    RETURNING id, fencing_token, attempt"""
UPSERT = _UPSERT.format("?", "")
# This form also completes parked messages, and deletes their copies.
_ANY_EXPIRY = UPSERT.replace(" AND e.expires_at <> 'Infinity'", "")
UPSERT_AND_UNPARK = f"""WITH written AS ({_ANY_EXPIRY}, namespace, trigger_id, source, state), unparked AS (
    DELETE FROM jmsclient_parked WHERE ctid = ANY(ARRAY(SELECT (SELECT p.ctid FROM jmsclient_parked p
        WHERE p.namespace = w.namespace AND p.trigger_id = w.trigger_id AND p.source = w.source AND p.id = w.id)
        FROM written w WHERE w.state = 'completed')))
    SELECT id, fencing_token, attempt FROM written"""
# The comparison can precede the write, because `LOCK` keeps other writers away. The result has the defaults of `Reply`.
REPLACE = f"""INSERT INTO jmsclient_entries (namespace, trigger_id, source, id, state, token, fencing_token, lease_until, attempt,
        started_at, updated_at, expires_at, body_hash, copies, version)
    SELECT namespace, trigger, source, id, '{State.RECORD.value}', token, trunc(now * 1000000), now, 1,
        now, now, now + ttl, decode(value, 'hex'), 0, {VERSION}
    FROM (SELECT date_part('epoch', clock_timestamp()) + ? AS now) AS clock, json_to_recordset(?) AS r (namespace text,
        trigger text, source text, id text, token text, expected text, ttl float8, value text)
    WHERE coalesce((SELECT (e.state = '{State.RECORD.value}' AND e.version = {VERSION} AND e.token = r.expected) IS TRUE
        FROM jmsclient_entries e WHERE e.namespace = r.namespace AND e.trigger_id = r.trigger AND e.source = r.source
        AND e.id = r.id AND e.expires_at > now), r.expected IS NULL)
    {WRITE[WRITE.index("ON CONFLICT") :]}
    RETURNING id, 0, 1"""
_UPSERT_AND_REPLACE = f"WITH entries AS ({UPSERT}), records AS ({REPLACE}) TABLE entries UNION ALL TABLE records"
# These two take the locks in the same statement, which still sees the rows that a lock's previous holder has committed.
_CLAIM_SETTINGS = "WHERE set_config('lock_timeout', ?, true) || set_config('synchronous_commit', 'off', true) <> ''"
LOCK_AND_CLAIM = _UPSERT.format("CAST(? AS float8) + 0 * locks.count", f"FROM ({_LOCK.format(_CLAIM_SETTINGS)}) AS locks")
# The server skips the COMMIT only after an error, and SQL has no statement that raises one. The cast fails with a text that
# explains itself in the server's log.
LOCK_AND_COMPLETE = f"""WITH written AS ({_UPSERT.format("CAST(? AS float8) + 0 * locks.count", f"FROM ({LOCK}) AS locks")})
    SELECT CASE WHEN count(*) = ? THEN 0 ELSE
    CAST('jmsclient: harmless; ' || count(*) || ' entries were unchanged claims, and the others are checked next' AS int) END
    FROM written"""
# LIMIT keeps the planner from turning the lookups into a join that reads the whole table.
READ = f"""SELECT position, entry.* FROM json_array_elements(?) WITH ORDINALITY AS keys (key, position), LATERAL (
    SELECT {COLUMNS} FROM jmsclient_entries
    WHERE namespace = key->>0 AND trigger_id = key->>1 AND source = key->>2 AND id = key->>3 LIMIT 1) AS entry"""
# This adds a row without an id to an upsert's result if one of the keys has an unexpired entry.
_PROBE = """UNION ALL SELECT NULL, 0, 0 WHERE EXISTS (SELECT FROM json_array_elements(?) AS keys (key), LATERAL (
    SELECT expires_at FROM jmsclient_entries
    WHERE namespace = key->>0 AND trigger_id = key->>1 AND source = key->>2 AND id = key->>3 LIMIT 1) AS entry
    WHERE expires_at > date_part('epoch', clock_timestamp()) + CAST(? AS float8))"""
_ROWS = f"SELECT {ALL_COLUMNS} FROM json_populate_recordset(CAST(NULL AS jmsclient_entries), ?)"
_WRITE_MANY = re.sub(r"VALUES \(.*?\)", _ROWS, WRITE)
_UNPARK_MANY = UNPARK.replace(" id = ?", " id = ANY(ARRAY(SELECT json_array_elements_text(?)))")

to_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def upsert_values(namespace: str, commands: Sequence[Command], clock_offset: float) -> tuple[Any, ...]:
    """Return the values for `LOCK` followed by `UPSERT`."""
    counts = Counter([command.id for command in commands])
    batches: dict[tuple[Any, ...], list[Command]] = {}
    for command in commands:
        if counts[command.id] == 1 and (shared := _shared_values(command)):  # commands for one id must run in order
            batches.setdefault(shared, []).append(command)
    records = [_batch_as_json_record(namespace, shared, batch) for shared, batch in batches.items()]
    return lock_names(namespace, commands), clock_offset, to_json(records)


def upsert_statement(namespace: str, commands: Sequence[Command], clock_offset: float) -> tuple[str, tuple[Any, ...]]:
    """Return the statement for the commands that have a fast path, and the values for `LOCK` followed by it."""
    values = upsert_values(namespace, commands, clock_offset)
    if any(isinstance(command, Claim) and command.decided for command in commands):
        return UPSERT_AND_UNPARK, values
    replacements = [command for command in commands if isinstance(command, Replace) and command.caution == 0]
    if not replacements:
        return UPSERT, values
    counts = Counter([command.id for command in commands])
    records = to_json([_replacement_as_json_record(namespace, command) for command in replacements if counts[command.id] == 1])
    if len(replacements) == len(commands):
        return REPLACE, (values[0], clock_offset, records)
    return _UPSERT_AND_REPLACE, (*values, clock_offset, records)


def replace_values(namespace: str, commands: Sequence[Replace], clock_offset: float) -> tuple[Any, ...]:
    """Return the values for `LOCK` followed by `REPLACE`. The commands' ids must differ."""
    records = [_replacement_as_json_record(namespace, command) for command in commands]
    return lock_names(namespace, commands), clock_offset, to_json(records)


def with_probe(upsert: str, values: Sequence[Any], keys: Sequence[Key], clock_offset: float) -> tuple[str, tuple[Any, ...]]:
    """Extend an upsert and its values, so that `has_found` tells from its rows whether one of the keys has an entry."""
    query = upsert if upsert.startswith("WITH") else f"WITH written AS ({upsert}) TABLE written"
    return f"{query} {_PROBE}", (*values, keys_as_json(keys), clock_offset)


def has_found(rows: Sequence[Any]) -> bool:
    """Return whether the statement of `with_probe` has found an entry."""
    return any(row[0] is None for row in rows)


def keys_as_json(keys: Sequence[Key]) -> str:
    """Return the value for `READ`."""
    return to_json([list(map(escape, key)) for key in keys])


def upsert_replies(commands: Sequence[Command], rows: Sequence[Any]) -> list[Reply | None]:
    """Return the reply to each command from the rows of `UPSERT`, or None for a command that it has not applied."""
    written = {row[0]: row for row in rows}
    return [
        Reply(True, None, command.token, row[1], row[2]) if (row := written.get(escape(command.id))) else None
        for command in commands
    ]


def merge_writes(writes: Sequence[tuple[str, Sequence[Any]]]) -> Sequence[tuple[str, Sequence[Any]]]:
    """Merge the writes that decide, claim or complete several parked messages, unless their order may matter."""
    rows, unparked = ([values for statement, values in writes if statement == wanted] for wanted in (WRITE, UNPARK))
    if len(rows) < 2 or len(rows) + len(unparked) < len(writes) or len({tuple(row[:4]) for row in rows}) < len(rows):
        return writes
    names = ALL_COLUMNS.split(", ")
    records = [{name: _json_value(value) for name, value in zip(names, row, strict=True) if value is not None} for row in rows]
    groups = groupby(unparked, lambda key: key[:3])
    return [(_WRITE_MANY, [to_json(records)]), *((_UNPARK_MANY, [*at, to_json([key[3] for key in keys])]) for at, keys in groups)]


def _json_value(value: Any) -> Any:
    return "Infinity" if value == math.inf else f"\\x{value.hex()}" if isinstance(value, bytes) else value


def lock_names(namespace: str, commands: Sequence[Command]) -> str:
    """Return the value for `LOCK`."""
    return to_json([escape(f"{namespace}\x1f{command.trigger}\x1f{command.source}\x1f{command.id}") for command in commands])


def timeout_statements(seconds: float) -> str:
    """Return the statements of `Dialect.limit_transaction`."""
    return f"{_SET_TIMEOUTS.format(max(1, int(seconds * 1000)))}; {idle_timeout(seconds + TIMEOUT_MARGIN)}"


def idle_timeout(seconds: float) -> str:
    """Return the statement that makes PostgreSQL end this transaction after `seconds` of inactivity."""
    return f"SET LOCAL idle_in_transaction_session_timeout = {int(min(seconds * 1000, 2**31 - 1))}"


def escape(text: str) -> str:
    """Escape backslashes and NUL characters in a part of a key, because PostgreSQL's text cannot contain NUL."""
    return text.replace("\\", "\\\\").replace("\0", "\\0")


def _shared_values(command: Command) -> tuple[Any, ...] | None:
    """Return the upsert's values for `command`, except its id, token and body hash, or None if it cannot perform it."""
    if isinstance(command, Claim) and not command.decided:
        return command.trigger, command.source, "processing", command.lease, command.entry_ttl, None, command.owner
    if isinstance(command, Complete) and command.outcome != "joined" and command.body_hash is None:
        return command.trigger, command.source, "completed", 0.0, command.history_ttl, command.outcome, None
    return None


def _replacement_as_json_record(namespace: str, command: Replace) -> dict[str, Any]:
    return {
        "namespace": escape(namespace),
        "trigger": escape(command.trigger),
        "source": escape(command.source),
        "id": escape(command.id),
        "token": command.token,
        "expected": command.expected,
        "ttl": str(command.history_ttl),
        "value": command.value.hex(),
    }


def _batch_as_json_record(namespace: str, shared: tuple[Any, ...], commands: Sequence[Command]) -> dict[str, Any]:
    trigger, source, state, lease, ttl, outcome, owner = shared
    hashes = [getattr(command, "body_hash", None) for command in commands] if state == "processing" else []
    return {
        "namespace": escape(namespace),
        "trigger": escape(trigger),
        "source": escape(source),
        "state": state,
        "lease": None if lease is None else str(lease),  # as text, because JSON has no infinity
        "ttl": str(ttl),
        "outcome": outcome,
        "owner": owner,
        "hashes": [None if body_hash is None else body_hash.hex() for body_hash in hashes],  # `unnest` pads a shorter array
        "ids": [escape(command.id) for command in commands],
        "tokens": [command.token for command in commands],
    }
