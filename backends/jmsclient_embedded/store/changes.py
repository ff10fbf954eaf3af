"""Turns the changes of one store transaction into SQL statements.

A statement's overhead is about the cost of changing one row, so inserts for the same queue and deletes of consecutive rows are
combined.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain
from typing import TypeAlias

InsertKey: TypeAlias = tuple[str, int, str | None, int | None]
"""The column values that many rows of a batch share: (queue, count, destination, priority)."""
Row: TypeAlias = tuple[int, str | bytes, str | None, float | None]
"""The column values that differ for each row: (sequence, content, id, timestamp)."""
Definition: TypeAlias = Mapping[str, object]
"""The stored form of a destination, quota or subscription, as JSON values by name. See `definitions.py`."""


Statement: TypeAlias = tuple[str, tuple[object, ...]]
"""An SQL statement and its parameters."""

_DELETE = "DELETE FROM messages WHERE sequence BETWEEN ? AND ?"
_UPDATE_COUNT = "UPDATE messages SET count = ? WHERE sequence = ?"
_WRITE_DEFINITION = "INSERT OR REPLACE INTO queues VALUES (?, ?)"
_DELETE_DEFINITION = "DELETE FROM queues WHERE name = ?"


_INSERT = {
    # Only placeholders are interpolated.
    size: f"INSERT INTO messages VALUES {', '.join(['(?, ?, ?, ?, ?, ?, ?, ?)'] * size)}"  # noqa: S608
    for size in (64, 8, 1)
}
"""The INSERT statements, by the number of rows that they insert.

Shared values are repeated for each row. Numbered placeholders such as `?1` would avoid that, but in Python 3.12.0 to 3.12.3 they
cause a warning, which slows the statement down.
"""


@dataclass(slots=True)
class Changes:
    """The inserts, updates and deletes of one store transaction."""

    inserts: dict[InsertKey, list[Row]] = field(default_factory=dict)
    counts: dict[int, int] = field(default_factory=dict)
    """The new delivery counts, by sequence number."""
    deletes: list[int] = field(default_factory=list)
    definitions: dict[str, Definition | None] = field(default_factory=dict)
    """The new definitions by name. None deletes a definition."""

    def __bool__(self) -> bool:
        return bool(self.inserts or self.counts or self.deletes or self.definitions)

    def inserts_without(self, excluded: Collection[int]) -> dict[InsertKey, list[Row]]:
        """Return the rows to insert, except those whose sequence numbers are in `excluded`."""
        kept = {key: [row for row in rows if row[0] not in excluded] for key, rows in self.inserts.items()}
        return {key: rows for key, rows in kept.items() if rows}

    def followed_by(self, later: Changes) -> Changes:
        """Return the combination of these changes and the `later` changes."""
        inserts = {key: self.inserts.get(key, []) + later.inserts.get(key, []) for key in self.inserts | later.inserts}
        return Changes(
            inserts,
            {**self.counts, **later.counts},
            self.deletes + later.deletes,
            {**self.definitions, **later.definitions},
        )

    def statements(self) -> list[Statement]:
        """Return the SQL statements to execute, in order, in one transaction."""
        statements: list[Statement] = []
        for key, inserted in self.inserts.items():
            statements += _insertions(key, inserted)
        statements += [(_UPDATE_COUNT, (count, sequence)) for sequence, count in self.counts.items()]
        if self.deletes:
            statements += [(_DELETE, run) for run in runs(self.deletes)]
        for name, definition in self.definitions.items():
            statements.append(
                (_DELETE_DEFINITION, (name,)) if definition is None else (_WRITE_DEFINITION, (name, json.dumps(definition)))
            )
        return statements


def _insertions(key: InsertKey, inserted: list[Row]) -> Iterator[Statement]:
    queue, count, destination, priority = key
    start = 0
    for size, statement in _INSERT.items():
        while start + size <= len(inserted):
            rows = [(row[0], queue, count, row[1], row[2], destination, priority, row[3]) for row in inserted[start : start + size]]
            yield statement, tuple(chain.from_iterable(rows))
            start += size


def runs(sequences: list[int]) -> list[tuple[int, int]]:
    """Group sequence numbers into consecutive ranges, as (first, last) pairs.

    Messages that are consumed in order form one or two ranges per batch, and SQLite deletes a range with one statement.
    """
    first, last = sequences[0], sequences[-1]
    if last - first + 1 == len(sequences) and sequences == list(range(first, last + 1)):  # usually the numbers form a single range
        return [(first, last)]
    ranges: list[tuple[int, int]] = []
    ordered = iter(sorted(sequences))
    first = last = next(ordered)
    for sequence in ordered:
        if sequence > last + 1:
            ranges.append((first, last))
            first = sequence
        last = sequence
    ranges.append((first, last))
    return ranges
