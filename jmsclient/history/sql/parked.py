# ruff: noqa: S608  statements are built from constants and integers
"""Reads parked messages through `PARKED_INDEX`, in which a waiting entry's `lease_until` is the time of its parking.

The statements have no joins, so that outdated statistics cannot make the database start from the wrong table.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from jmsclient.events import emit
from jmsclient.history.cursors import Place
from jmsclient.history.paging import EXACT_COUNT, SMALL_ENVELOPE_BYTES, Listed
from jmsclient.history.results import ParkedMessage
from jmsclient.history.sql import tables
from jmsclient.history.sql.dialect import Dialect, dialect_of
from jmsclient.history.sql.drivers import Driver, Transaction
from jmsclient.history.sql.rows import parked_from_row
from jmsclient.history.sql.statements import PARKED_INDEX

SMALL_TABLE = 50_000
"""The number of entries up to which building the index blocks writers only for a moment."""
Query = Callable[..., Sequence[Any]]
"""Runs a statement with `:name` placeholders. Keyword arguments add values."""

_TRIGGER = "namespace = :namespace AND trigger_id = :trigger"
_UNDECIDED = "state = 'in_doubt' AND decision IS NULL"
_DECIDED = [f"state = 'in_doubt' AND decision = '{decision}'" for decision in ("new", "duplicate", "send")]
_DECIDED += ["state = 'in_doubt' AND decision = 'join' AND lease_until <= :now"]
_STOPPED = "state IN ({}) AND decision IS NOT NULL AND lease_until <= :now AND expires_at + 0 > 1e300"  # + 0 avoids its index
_ABANDONED = _STOPPED.format("'processing'")
_RUN_AGAIN = _STOPPED.format("'processing', 'retrying', 'failed'")
_PENDING = "lease_until > :now AND expires_at > 1e300 AND (decision = 'join' OR state IN ('processing', 'retrying', 'failed'))"
_SMALL_ENVELOPE = f"CASE WHEN length(envelope) <= {SMALL_ENVELOPE_BYTES} THEN envelope END"
_COLUMNS = "namespace, trigger_id, source, id, reason, copies, owner, attempt, decision, decided_by, decided_at, state"


def add_index_if_small(driver: Driver) -> None:
    """Add the index to the table of an older release. If the table is large, say how to do that without blocking it."""
    statement = " ".join(dialect_of(driver).add_parked_index.split())
    if not driver.execute(f"SELECT 1 FROM jmsclient_entries LIMIT 1 OFFSET {SMALL_TABLE}").rows:
        tables.create(driver, [statement.replace(" CONCURRENTLY", "")])
    else:
        text = f"the history lacks the index that keeps many parked messages fast; run: {statement}"
        emit("history", "history_index_missing", text, level=logging.WARNING)


class SqlParkedIndex:
    """The `ParkedIndex` of the tables `entries` and `parked`, whose names start with `prefix`."""

    def __init__(self, namespace: str, prefix: str, reading: Transaction, now: Callable[[Driver], float]) -> None:
        self._namespace = namespace
        self._prefix = prefix
        self._reading = reading
        self._now = now
        self._has_index = False
        same_key = " AND ".join(f"p.{column} = e.{column}" for column in ("namespace", "trigger_id", "source", "id"))
        self._of_copy = f"(SELECT {{}} FROM {prefix}parked p WHERE {same_key})".format

    def triggers(self) -> list[str]:
        with self._session(Place(0)) as (query, dialect, _):
            return list(map(dialect.decode_key_part, self._distinct(query, "trigger_id", "namespace = :namespace")))

    def page(self, after: Place, limit: int, *, decided: bool, small_envelopes: bool) -> list[Listed]:
        with self._session(after) as (query, dialect, now):
            waiting = _DECIDED if decided else [_UNDECIDED]
            ranges = waiting if self._has_index else [f"({' OR '.join(waiting)})"]
            parts = [(condition, "lease_until", dialect.parked_order if self._has_index else "at") for condition in ranges]
            parts.append((_RUN_AGAIN if decided else _ABANDONED, self._of_copy("parked_at"), "at"))
            union = " UNION ALL ".join(
                f"SELECT * FROM (SELECT {_COLUMNS}, {time} AS at FROM {self._entries(dialect)} AND {condition} "
                f"AND {dialect.parked_after.format(time)} ORDER BY {order}, source, id LIMIT {limit}) AS part"
                for condition, time, order in parts
            )
            entries = f"({union} ORDER BY at, source, id LIMIT {limit}) e ORDER BY at, source, id"
            rows = query(self._select(dialect, "at", entries, small_envelopes=small_envelopes))
        return _listed(rows, dialect, now)

    def pending(self, trigger: str, *, small_envelopes: bool) -> Iterator[ParkedMessage]:
        after = Place(0, trigger)
        entries = f"{self._prefix}entries e WHERE {_TRIGGER} AND {_PENDING} AND (source, id) > (:source, :id)"
        while True:
            with self._session(after) as (query, dialect, now):
                select = self._select(dialect, "0", f"{entries} ORDER BY source, id LIMIT 100", small_envelopes=small_envelopes)
                page = _listed(query(select), dialect, now)
            if not page:
                return
            yield from (message for _, message in page)
            after = Place(0, trigger, page[-1][1].source, page[-1][1].id)

    def envelope(self, parked: ParkedMessage) -> bytes | None:
        with self._session(Place(0, parked.trigger, parked.source, parked.id)) as (query, _, _):
            rows = query(f"SELECT envelope FROM {self._prefix}parked WHERE {_TRIGGER} AND source = :source AND id = :id")
        return rows[0][0] if rows else None

    def count(self, trigger: str) -> tuple[int, bool]:
        with self._session(Place(0, trigger)) as (query, dialect, _):
            entries = self._entries(dialect)
            select = f"SELECT count(*) FROM (SELECT 1 FROM {entries} AND {{}} LIMIT {EXACT_COUNT + 1}) AS part"
            count = sum(query(select.format(condition))[0][0] for condition in (_UNDECIDED, _ABANDONED))
            if count <= EXACT_COUNT:
                return count, True
            if dialect.has_server:  # each table gives an upper limit: the copies include decided ones, the entries other triggers
                limits = (f"{self._prefix}parked WHERE {_TRIGGER}", f"{self._prefix}entries WHERE {_UNDECIDED}")
                return max(count, min(dialect.estimate_rows(query, f"SELECT 1 FROM {rows}") for rows in limits)), False
            # SQLite has no estimates. It counts in the index, without reading the entries.
            return sum(query(f"SELECT count(*) FROM {entries} AND {state}")[0][0] for state in (_UNDECIDED, _ABANDONED)), True

    def find(self, trigger: str, source: str | None, ids: Collection[str]) -> list[ParkedMessage]:
        # CASE leaves the primary key as the only index for this query.
        is_listed = f"CASE WHEN {' OR '.join([_UNDECIDED, *_DECIDED, _RUN_AGAIN])} THEN 1 END = 1"
        entries = f"{self._prefix}entries e WHERE {_TRIGGER} AND source = :source AND id = :id AND {is_listed}"
        with self._session(Place(0, trigger)) as (query, dialect, now):
            select = self._select(dialect, "0", entries, small_envelopes=True)
            sources = self._distinct(query, "source", _TRIGGER) if source is None else dialect.encode_key([source])
            rows = [row for name in sources for id_ in dialect.encode_key([*ids]) for row in query(select, source=name, id=id_)]
        return [message for _, message in _listed(rows, dialect, now)]

    def _entries(self, dialect: Dialect[Any]) -> str:
        """Return the FROM and WHERE clauses for a trigger's entries. Without the index, parked ones are found by their expiry."""
        if self._has_index:
            return f"{self._prefix}entries e {dialect.index_hint.format(PARKED_INDEX)} WHERE {_TRIGGER}"
        hint = dialect.index_hint.format("jmsclient_entries_expire") if self._prefix and not dialect.has_server else ""
        return f"{self._prefix}entries e {hint} WHERE {_TRIGGER} AND expires_at > 1e300"

    def _select(self, dialect: Dialect[Any], time: str, entries: str, *, small_envelopes: bool) -> str:
        count, parked_at = map(self._of_copy, ("delivery_count", "parked_at"))
        envelope = f"CASE WHEN {dialect.may_read_envelope} THEN {self._of_copy(_SMALL_ENVELOPE)} END" if small_envelopes else "NULL"
        return f"""SELECT {time}, trigger_id, id, source, reason, {count}, {parked_at}, copies, owner, attempt,
            {envelope} AS envelope, decision, decided_by, decided_at, state FROM {entries}"""

    def _distinct(self, query: Query, column: str, condition: str) -> list[str]:
        """List a key column's values with one seek each, because DISTINCT would read every row."""
        select = f"SELECT {column} FROM {self._prefix}parked WHERE {condition} AND {column} {{}} :last ORDER BY {column} LIMIT 1"
        names: list[str] = []
        while rows := query(select.format(">" if names else ">="), last=names[-1] if names else ""):
            names.append(rows[0][0])
        return names

    @contextmanager
    def _session(self, place: Place) -> Iterator[tuple[Query, Dialect[Any], float]]:
        """Open a transaction whose placeholders are the namespace, the parts of `place`, and the store's time as `now`."""
        with self._reading() as driver:
            dialect = dialect_of(driver)
            now = self._now(driver)
            dialect.prefer_indexes(driver)
            self._has_index = self._has_index or not dialect.missing(driver, [PARKED_INDEX])
            key = zip(("namespace", "trigger", "source", "id"), dialect.encode_key([self._namespace, *place[1:]]), strict=True)
            known = {**dict(key), "time": float(place.time), "now": now}

            def query(statement: str, **values: str) -> Sequence[Any]:
                ordered = [values.get(name, known.get(name)) for name in re.findall(r":(\w+)", statement)]
                return driver.execute(re.sub(r":\w+", "?", statement), ordered).rows

            yield query, dialect, now


def _listed(rows: Sequence[Any], dialect: Dialect[Any], now: float) -> list[Listed]:
    decode = dialect.decode_key_part
    return [(row[0], parked_from_row([*map(decode, row[1:4]), *row[4:]], now)) for row in rows if row[6] is not None]
