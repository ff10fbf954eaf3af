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
"""What many rows of a batch have in common: (queue, count, destination, priority)."""
Row: TypeAlias = tuple[int, str | bytes, str | None, float | None]
"""The rest of a row: (sequence, content, id, timestamp)."""
Definition: TypeAlias = Mapping[str, object]
"""What `definitions.py` makes of a destination, quota or subscription: JSON values by name."""


Statement: TypeAlias = tuple[str, tuple[object, ...]]
"""SQL, and the values in it."""

_DELETE = "DELETE FROM messages WHERE sequence BETWEEN ? AND ?"
_COUNT = "UPDATE messages SET count = ? WHERE sequence = ?"
_DEFINE = "INSERT OR REPLACE INTO queues VALUES (?, ?)"
_UNDEFINE = "DELETE FROM queues WHERE name = ?"


_INSERT = {
    size: f"INSERT INTO messages VALUES {', '.join(['(?, ?, ?, ?, ?, ?, ?, ?)'] * size)}"  # noqa: S608  nothing but parameters
    for size in (64, 8, 1)
}
"""The statement that inserts so many rows. What they have in common is given for each: Python 3.12.0 to 3.12.3 warn of a number in
a `?`, at a cost."""


@dataclass(slots=True)
class Changes:
    """What one transaction writes."""

    inserts: dict[InsertKey, list[Row]] = field(default_factory=dict)
    counts: dict[int, int] = field(default_factory=dict)
    """sequence -> hand-overs"""
    deletes: list[int] = field(default_factory=list)
    definitions: dict[str, Definition | None] = field(default_factory=dict)
    """name -> definition, or None: it is gone"""

    def __bool__(self) -> bool:
        return bool(self.inserts or self.counts or self.deletes or self.definitions)

    def without(self, lost: Collection[int]) -> dict[InsertKey, list[Row]]:
        """The rows to insert, without the `lost` ones."""
        kept = {key: [row for row in rows if row[0] not in lost] for key, rows in self.inserts.items()}
        return {key: rows for key, rows in kept.items() if rows}

    def then(self, later: Changes) -> Changes:
        """One set of changes: these, followed by `later` ones."""
        inserts = {key: self.inserts.get(key, []) + later.inserts.get(key, []) for key in self.inserts | later.inserts}
        return Changes(
            inserts,
            {**self.counts, **later.counts},
            self.deletes + later.deletes,
            {**self.definitions, **later.definitions},
        )

    def statements(self) -> list[Statement]:
        """What is to be done, in this order, in one transaction."""
        statements: list[Statement] = []
        for key, inserted in self.inserts.items():
            statements += _insertions(key, inserted)
        statements += [(_COUNT, (count, sequence)) for sequence, count in self.counts.items()]
        if self.deletes:
            statements += [(_DELETE, run) for run in runs(self.deletes)]
        for name, definition in self.definitions.items():
            statements.append((_UNDEFINE, (name,)) if definition is None else (_DEFINE, (name, json.dumps(definition))))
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
    """Sequence numbers as ranges without a gap, each by its first and its last. What is consumed in order makes one or two ranges a
    batch, and SQLite deletes a range by one call."""
    first, last = sequences[0], sequences[-1]
    if last - first + 1 == len(sequences) and sequences == list(range(first, last + 1)):  # nearly always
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
