"""The pages in which a store returns all its entries, for a listing by time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from jmsclient.history.commands import Entry

SCAN_PAGE_SIZE = 1000
"""The most entries that a built-in store reads in one call, so that a scan does not hold up the workers."""


class ScannedEntry(NamedTuple):
    """An entry with its key. `id` is None if the store has kept only a hash of the key, as for a compact Redis entry."""

    trigger: str
    source: str
    id: str | None
    entry: Entry


class EntryPage(NamedTuple):
    """Entries whose ages refer to `now`, which is in seconds on the store's clock."""

    now: float
    entries: Sequence[ScannedEntry]
