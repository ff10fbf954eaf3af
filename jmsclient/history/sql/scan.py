# ruff: noqa: S608  statements are built from constants
"""Reads a namespace's entries in the order of the primary key, with one short transaction per page."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any

from jmsclient.history.commands import State
from jmsclient.history.contract import HistoryStore
from jmsclient.history.scans import SCAN_PAGE_SIZE, EntryPage, ScannedEntry
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import Driver, Transaction
from jmsclient.history.sql.rows import COLUMNS, from_row


@dataclass(frozen=True, slots=True)
class SqlScan:
    """Implements `scan_entries` for a history whose entries are in `table`."""

    history: HistoryStore
    table: str
    reading: Transaction
    now: Callable[[Driver], float]

    def pages(self, trigger: str | None, sources: Collection[str]) -> Iterator[EntryPage]:
        triggers = sorted(self.history.namespaces().get(self.history.namespace, ())) if trigger is None else [trigger]
        for name, source in product(triggers, sources):
            yield from self._pages_of(name, source)

    def _pages_of(self, trigger: str, source: str) -> Iterator[EntryPage]:
        last_id = None
        while True:
            with self.reading() as driver:
                rows = self._rows_after(driver, trigger, source, last_id)
                now = self.now(driver)
                decode = dialect_of(driver).decode_key_part
            stored = ((decode(row[0]), from_row(row[2:])) for row in rows)
            entries = [ScannedEntry(trigger, source, id_, each.to_entry(now)) for id_, each in stored if each.expires_at > now]
            self._apply_renewals(trigger, entries)
            yield EntryPage(now, entries)
            if len(rows) < SCAN_PAGE_SIZE:
                return
            last_id = rows[-1][0]

    def _rows_after(self, driver: Driver, trigger: str, source: str, last_id: str | None) -> Sequence[Any]:
        """Return the next rows. They include expired ones, because skipping many of those could exceed the time limit."""
        dialect = dialect_of(driver)
        dialect.prefer_indexes(driver)
        hint = dialect.index_hint.format("PRIMARY") if dialect.has_server else ""
        select = f"""SELECT id, source, {COLUMNS} FROM {self.table} {hint} WHERE namespace = ? AND trigger_id = ? AND source = ?
            AND id {">=" if last_id is None else ">"} ? ORDER BY id LIMIT {SCAN_PAGE_SIZE}"""
        return driver.execute(select, (*dialect.encode_key([self.history.namespace, trigger, source]), last_id or "")).rows

    def _apply_renewals(self, trigger: str, entries: Sequence[ScannedEntry]) -> None:
        """Correct the leases that seem to have ended, because a handler's snapshot keeps its renewals in a separate row."""
        lapsed = [each for each in entries if each.entry.state is State.PROCESSING and not each.entry.lease_alive]
        if not lapsed:
            return
        for each, current in zip(lapsed, self.history.lookup_many(trigger, [(str(e.id), e.source) for e in lapsed]), strict=True):
            if current is not None:
                each.entry.lease_left = current.lease_left
