"""Groups any number of entries by key and sorts the keys by time, in bounded memory.

It uses a private SQLite database, which moves to a temporary file once it outgrows its cache, and is deleted when it is closed.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from operator import attrgetter

from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.commands import Entry, State
from jmsclient.history.names import FoundEntry, latest_first
from jmsclient.history.scans import ScannedEntry

_FIELDS = (
    *("token", "lease_left", "attempt", "outcome", "reason", "owner"),
    *("started", "updated", "version", "decision", "decided_by", "decided"),
)
"""The fields of an `Entry` that a report needs, apart from its state."""
_values_of = attrgetter("state.value", *_FIELDS)
# A key's age is that of the entry that `latest_first` chooses.
_SELECT = """SELECT key, group_concat(entry), coalesce(min(CASE WHEN NOT is_joined THEN age END), min(age)) AS key_age
    FROM entries GROUP BY key HAVING key_age > ? AND key_age <= ? ORDER BY key_age DESC, key"""


class EntrySorter:
    """Collects entries whose ages all refer to the same instant. Its methods raise HistoryUnavailableError."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        with _file_errors():
            self._database.execute("PRAGMA temp_store = FILE")
            self._database.execute("CREATE TABLE entries (key TEXT, age REAL, is_joined INTEGER, entry TEXT)")

    def add(self, entries: Iterable[ScannedEntry]) -> None:
        rows = (
            (json.dumps([trigger, id_]), entry.updated, entry.state is State.JOINED, json.dumps([source, *_values_of(entry)]))
            for trigger, source, id_, entry in entries
        )
        with _file_errors():
            self._database.executemany("INSERT INTO entries VALUES (?, ?, ?, ?)", rows)

    def oldest_first(self, *, older_than: float, up_to: float) -> Iterator[tuple[str, list[FoundEntry]]]:
        """Yield the trigger and the entries of each key whose age is in this range. A key's latest entry comes first."""
        with _file_errors():
            for key, rows, _ in self._database.execute(_SELECT, (older_than, up_to)):
                trigger, id_ = json.loads(key)
                by_source: dict[str, FoundEntry] = {}  # a scan may return an entry twice
                entries = (
                    FoundEntry(id_, source, Entry(state=State(state), **dict(zip(_FIELDS, values, strict=True))))
                    for source, state, *values in json.loads(f"[{rows}]")
                )
                for found in latest_first(entries):
                    by_source.setdefault(found.source, found)
                yield trigger, list(by_source.values())

    def close(self) -> None:
        self._database.close()


@contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        raise HistoryUnavailableError(
            f"the history's entries cannot be sorted in a temporary file ({error}); set TMPDIR to a writable folder with free space"
        ) from error
