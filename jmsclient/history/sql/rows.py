"""Row logic shared by `SqliteHistory` and `SqlHistory`. Rows are tuples in the order of `COLUMNS`."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from operator import attrgetter
from typing import Any

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import positions
from jmsclient.history.commands import Command, Join, Park, State
from jmsclient.history.entries import StoredEntry, copy_change
from jmsclient.history.ids import LEASE_TRIGGER
from jmsclient.history.results import ParkedMessage

COLUMNS = (
    "state, token, fencing_token, lease_until, attempt, started_at, updated_at, expires_at, made_over, left_by, "
    "outcome, reason, owner, body_hash, copies, version, decision, decided_by, decided_at"
)
COUNTED_STATE = f"CASE WHEN source = '{positions.SOURCE}' OR state = '{State.RECORD.value}' THEN source ELSE state END"
"""The name under which `statistics` counts a row."""
Key = tuple[str, str, str, str]
"""The primary key of an entry: namespace, trigger, source and id."""
FIELDS = tuple(field.name for field in fields(StoredEntry))  # in the order of COLUMNS
_BEFORE = FIELDS.index("before")
_field_values: Callable[[StoredEntry], tuple[Any, ...]] = attrgetter("state.value", *FIELDS[1:])


def to_row(stored: StoredEntry) -> tuple[Any, ...]:
    """Return the values of an entry's row, in the order of `COLUMNS`."""
    row = _field_values(stored)
    return row if stored.before is None else (*row[:_BEFORE], _to_json(stored.before), *row[_BEFORE + 1 :])


def from_row(row: Sequence[Any]) -> StoredEntry:
    """Return the entry for a row. An unrecognised state becomes `State.UNKNOWN`."""
    # A row may have fewer values than FIELDS: in format 1, the previous entry (column `made_over`) has no decision fields.
    values = dict(zip(FIELDS, row, strict=False))
    try:
        values["state"] = State(values["state"])
    except ValueError:  # the state was written by a later release
        values["state"] = State.UNKNOWN
    if values["before"] is not None:
        values["before"] = _from_json(values["before"])
    return StoredEntry(**values)


def _to_json(before: StoredEntry) -> str:
    row = list(to_row(before))
    row[13] = None if before.body_hash is None else before.body_hash.hex()
    return json.dumps(row)


def _from_json(text: str) -> StoredEntry:
    row = json.loads(text)
    row[13] = None if row[13] is None else bytes.fromhex(row[13])
    return from_row(row)


def parked_from_row(row: Sequence[Any], now: float) -> ParkedMessage:
    """Return the parked message for a row of the query that joins parked messages with their entries."""
    trigger, id_, source, reason, delivery_count, parked_at, copies, owner, attempt, envelope, decision, by, decided_at = row[:13]
    return ParkedMessage(
        trigger=trigger,
        id=id_,
        source=source,
        reason=reason or "",
        delivery_count=delivery_count,
        age=max(0.0, now - parked_at),
        copies=copies,
        owner=owner,
        attempt=attempt,
        envelope=b"" if envelope is None else envelope,
        has_envelope=envelope is not None,
        decision=decision,
        decided_by=by,
        decided=0.0 if decided_at is None else max(0.0, now - decided_at),
        abandoned="processing" in row[13:],
    )


def list_namespaces(table: str, now: float, query: Callable[[str, Sequence[Any]], Sequence[Any]]) -> dict[str, set[str]]:
    """Return the triggers with unexpired entries, by namespace. Seeks once per trigger, because DISTINCT would read every row."""
    select = f"SELECT namespace, trigger_id FROM {table} WHERE expires_at > ? AND {{}} ORDER BY namespace, trigger_id LIMIT 1"  # noqa: S608
    triggers: dict[str, set[str]] = {}
    namespace = ""
    while rows := query(select.format("namespace > ?"), (now, namespace)):
        while rows:
            namespace, trigger = rows[0]
            if trigger != LEASE_TRIGGER:
                triggers.setdefault(namespace, set()).add(trigger)
            rows = query(select.format("namespace = ? AND trigger_id > ?"), (now, namespace, trigger))
    return triggers


@dataclass(frozen=True, kw_only=True, slots=True)
class RowWriter:
    """Writes entries with the SQL statements for one set of tables."""

    delete: str
    write: str
    park: str
    copy: str | None
    """The statement that reads the current envelope before `add` overwrites it, or None if `add` appends to the envelope."""
    add: str
    unpark: str

    def save(
        self,
        execute: Callable[[str, Sequence[Any]], Any],
        key: Sequence[str],
        command: Command,
        *,
        before: StoredEntry | None,
        after: StoredEntry | None,
        now: float,
    ) -> None:
        """Store the change that `command` made to an entry and its parked message. `execute` returns a statement's rows."""
        if after is None:
            execute(self.delete, key)
        else:
            execute(self.write, (*key, *to_row(after)))
        match copy_change(before, after, command), command:
            case "put", Park():
                execute(self.park, (*key, now, command.delivery_count, command.envelope))
            case "put", Join():
                execute(self.park, (*key, now, -1, command.frame))
            case "add", Join():
                copies = list(execute(self.copy, key)) if self.copy else [(b"",)]
                if not copies:
                    raise HistoryUnavailableError(f"the history is damaged: the members of the join set {command.id!r} are missing")
                execute(self.add, (bytes(copies[0][0]) + command.frame, *key))
            case "drop", _:
                execute(self.unpark, key)
