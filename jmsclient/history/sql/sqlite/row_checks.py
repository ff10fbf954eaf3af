"""Detects damaged rows. SQLite lets any column hold any type, so a changed byte or a manual edit can leave text in place of a time.

Columns are recognised by name. A damaged row raises SQLite's own error for a damaged file, which all callers already translate.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Iterable, Sequence
from operator import itemgetter
from types import NoneType
from typing import Any

from jmsclient.history.sql.rows import COLUMNS
from jmsclient.system.sqlite_files import damage_error

_TEXT = (str,)
_NUMBER = (float, int)
_TYPES: dict[str, tuple[type, ...]] = {
    **dict.fromkeys(("namespace", "trigger_id", "source", "id", "state", "token", "destination", "order_key", "text"), _TEXT),
    **dict.fromkeys(("name", "made_over", "left_by", "outcome", "reason", "owner", "decision", "decided_by"), (*_TEXT, NoneType)),
    **dict.fromkeys(("fencing_token", "attempt", "copies", "version", "delivery_count"), _NUMBER),
    **dict.fromkeys(("started_at", "updated_at", "expires_at", "parked_at", "posted_at", "stored_at", "clock_offset"), _NUMBER),
    **dict.fromkeys(("lease_until", "decided_at", "at"), (*_NUMBER, NoneType)),
    "envelope": (bytes,),
    "length(envelope)": (int,),
    "body_hash": (bytes, NoneType),
}
_DERIVED_COLUMN = re.compile(r"(?:min\(|max\(|\(SELECT )(?:CASE .* THEN )?(\w+)")
_ENTRY_COLUMNS = tuple(COLUMNS.split(", "))
_BODY_HASH = _ENTRY_COLUMNS.index("body_hash")
_FORMAT_1_LENGTH = _ENTRY_COLUMNS.index("decision")
_COUNTERS = ("fencing_token", "attempt", "copies")
_MAX_COUNTER = 1 << 62  # leaves room to count on within SQLite's 64 bits


_valid_shapes: dict[tuple[object, ...], list[tuple[int, str]]] = {}
"""The combinations of column names and value types that have passed, each with its columns whose values need a check too."""


def checked_row(cursor: sqlite3.Cursor, row: tuple[Any, ...]) -> tuple[Any, ...]:
    """Check a row and return it. This is a `row_factory`."""
    check_rows(map(itemgetter(0), cursor.description), (row,))
    return row


def check_rows(columns: Iterable[str], rows: Sequence[Sequence[Any]]) -> None:
    """Raise sqlite3.DatabaseError if a value cannot belong to its column. This is a hot path."""
    names = tuple(columns)
    for row in rows:
        shape = (names, *map(type, row))
        if (special := _valid_shapes.get(shape)) is None:
            special = _valid_shapes[shape] = _check_types(names, row)
        for index, name in special:
            value = row[index]
            if not (_is_previous_entry(value) if name == "made_over" else -_MAX_COUNTER < value < _MAX_COUNTER):
                raise _damaged(name, value)


def _check_types(columns: tuple[str, ...], row: Sequence[Any]) -> list[tuple[int, str]]:
    """Check the types of a row's values, and return the columns for which the right type is not enough."""
    special = []
    for index, name, types in _expected_types(columns):
        if type(value := row[index]) not in types:
            raise _damaged(name, value)
        if value is not None and name in ("made_over", *_COUNTERS):
            special.append((index, name))
    return special


def _damaged(column: str, value: object) -> sqlite3.DatabaseError:
    return damage_error(f"a row is damaged: its {column} is {value!r:.40}")


def _expected_types(columns: tuple[str, ...]) -> list[tuple[int, str, tuple[type, ...]]]:
    expected = []
    for index, column in enumerate(columns):
        name = derived[1] if (derived := _DERIVED_COLUMN.match(column)) else column
        if (types := _TYPES.get(name)) is None:
            continue
        if name == "id" and "source" not in columns:  # a position in the outbox
            types = (int,)
        if derived or (name == "envelope" and "source" in columns):  # the subquery or aggregate may have found no row
            types = (*types, NoneType)
        expected.append((index, name, types))
    return expected


def _is_previous_entry(text: str) -> bool:
    try:
        row = json.loads(text)
        row[_BODY_HASH] = None if row[_BODY_HASH] is None else bytes.fromhex(row[_BODY_HASH])
        check_rows(_ENTRY_COLUMNS[: max(len(row), _FORMAT_1_LENGTH)], (row,))
    except (ValueError, TypeError, LookupError, RecursionError):
        return False
    return True
