"""A history in this process's memory, for tests and for workers that may lose their history at exit.

Entries are kept in a dictionary and changed by `entries.apply`, using the monotonic clock (TR-43). An entry counts as missing as
soon as its `history_ttl` has passed (TR-44). A background thread removes expired entries, even while the history is idle.
"""

from __future__ import annotations

import heapq
import math
import threading
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from itertools import count, islice, product
from typing import NamedTuple

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import positions
from jmsclient.history.commands import Command, Complete, Entry, Join, Park, Reply, State
from jmsclient.history.cursors import Place
from jmsclient.history.entries import StoredEntry, apply, copy_change
from jmsclient.history.memory_outbox import MemoryOutbox
from jmsclient.history.paging import Listed, PagedHistory
from jmsclient.history.results import ParkedMessage
from jmsclient.history.scans import SCAN_PAGE_SIZE, EntryPage, ScannedEntry
from jmsclient.history.sweeper import Sweeper
from jmsclient.system.precise_time import precise

SWEEP_BATCH_SIZE = 512
"""The number of entries that a sweep checks before it releases the lock."""

Key = tuple[str, str, str]
_parkings = count()


class Record(NamedTuple):
    """An entry and its parked copy in one value, so that both change in one assignment (TR-34)."""

    stored: StoredEntry
    copy: Park | None
    parked_at: float
    number: int = 0
    """The place of the copy in the order of parking."""

    @property
    def group(self) -> str:
        """The list of the index that has this record. Whether an "other" record is listed depends on the time."""
        if not self.stored.is_waiting:
            return "other"
        return "undecided" if self.stored.decision is None else "decided"

    def is_due(self, now: float) -> bool:
        """Return whether the message has a decision that waits for a worker."""
        return self.stored.decision is not None and self.stored.locked_until <= now


class MemoryParkedIndex:
    """The `ParkedIndex` of a `MemoryHistory`. `reading` holds the history's lock and provides its time."""

    def __init__(self, records: dict[Key, Record], reading: Callable[[], AbstractContextManager[float]]) -> None:
        self._records = records
        self._reading = reading
        self._places: dict[tuple[str, str], list[Place]] = {}
        """The sorted places of the records that have a copy, by trigger and `Record.group`."""
        self._sources: set[str] = set()

    def move(self, key: Key, old: Record | None, new: Record | None) -> None:
        """Record that a record was replaced. Requires the history's lock."""
        if old is not None and old.copy is not None:
            places = self._places[key[0], old.group]
            del places[bisect_left(places, Place(old.number, *key))]
        if new is not None and new.copy is not None:
            self._sources.add(key[1])
            insort(self._places.setdefault((key[0], new.group), []), Place(new.number, *key))

    def pending(self, trigger: str, *, small_envelopes: bool) -> Iterator[ParkedMessage]:
        with self._reading() as now:
            copies = (record for key, record in self._records.items() if key[0] == trigger and record.copy is not None)
            return iter([_parked_message(record, now) for record in copies if record.stored.locked_until > now])

    def triggers(self) -> list[str]:
        with self._reading():
            return sorted({trigger for trigger, _ in self._places})

    def page(self, after: Place, limit: int, *, decided: bool, small_envelopes: bool) -> list[Listed]:
        with self._reading() as now:
            groups = (self._after(after, group) for group in ("decided" if decided else "undecided", "other"))
            records = (self._records[place[1:]] for place in heapq.merge(*groups))
            listed = (record for record in records if (record.is_due(now) if decided else record.stored.is_undecided(now)))
            page = list(islice(listed, limit))
        return [(record.number, _parked_message(record, now)) for record in page]

    def envelope(self, parked: ParkedMessage) -> bytes | None:
        return parked.envelope  # a listing shares the stored envelopes, so it leaves none out

    def count(self, trigger: str) -> tuple[int, bool]:
        with self._reading() as now:
            others = (self._records[place[1:]].stored for place in self._places.get((trigger, "other"), ()))
            return len(self._places.get((trigger, "undecided"), ())) + sum(stored.is_undecided(now) for stored in others), True

    def find(self, trigger: str, source: str | None, ids: Collection[str]) -> list[ParkedMessage]:
        with self._reading() as now:
            keys = product([trigger], self._sources if source is None else [source], ids)
            records = list(filter(None, map(self._records.get, keys)))
        listed = [record for record in records if record.copy and (record.is_due(now) or record.stored.is_undecided(now))]
        return [_parked_message(record, now) for record in listed]

    def _after(self, after: Place, group: str) -> Iterator[Place]:
        places = self._places.get((after.trigger, group), [])
        return map(places.__getitem__, range(bisect_right(places, after), len(places)))


class MemoryHistory(PagedHistory):
    """A history that is not durable. Thread-safe, because one lock covers each exchange. `clock` provides the store's time."""

    supports_records = True

    def __init__(self, *, namespace: str | None = None, clock: Clock = SYSTEM_CLOCK) -> None:
        self._set_namespace(namespace)
        self._clock = precise(clock)
        self._lock = threading.Lock()  # guards `_records`, and is never held during I/O
        self._records: dict[Key, Record] = {}
        self._parked_index: MemoryParkedIndex = MemoryParkedIndex(self._records, self._reading)
        self._closed = False
        self.outbox: MemoryOutbox = MemoryOutbox(clock)
        self._sweeper = Sweeper(clock, self.purge_expired)

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if not commands:
            return []
        with self._lock:
            self._check_open()
            now = self._clock.monotonic()
            replies = self._apply_all(commands, now)
        self._sweeper.watch(min(command.history_ttl for command in commands))
        return replies

    def lookup_many(self, trigger: str, ids: Iterable[tuple[str, str]]) -> list[Entry | None]:
        keys = [(trigger, source, id_) for id_, source in ids]
        with self._lock:
            self._check_open()
            now = self._clock.monotonic()
            records = self._find(keys, now)
        return [None if record is None else record.stored.to_entry(now) for record in records]

    def scan_entries(self, trigger: str | None, sources: Collection[str]) -> Iterator[EntryPage]:
        with self._reading() as now:
            all_keys = list(self._records)
        yield EntryPage(now, ())  # shows the store's time, before the work below delays the next page
        keys = (key for key in all_keys if trigger in (None, key[0]) and key[1] in sources)
        while page := list(islice(keys, SCAN_PAGE_SIZE)):
            with self._reading() as now:
                records = zip(page, self._find(page, now), strict=True)
            yield EntryPage(now, [ScannedEntry(*key, record.stored.to_entry(now)) for key, record in records if record is not None])

    def purge_expired(self) -> int:
        removed = 0
        with self._lock:
            keys = list(self._records)
        for start in range(0, len(keys), SWEEP_BATCH_SIZE):
            with self._lock:
                removed += self._purge(keys[start : start + SWEEP_BATCH_SIZE])
        return removed

    def _purge(self, keys: Iterable[Key]) -> int:
        now = self._clock.monotonic()
        removed = 0
        for key in keys:
            record = self._records.get(key)
            if record is not None and record.stored.expires_at <= now:
                del self._records[key]
                removed += 1
        return removed

    @property
    def swept(self) -> int:
        return self._sweeper.removed

    def triggers_with_entries(self, triggers: Collection[str]) -> set[str]:
        with self._lock:
            self._check_open()
            records, now = self._records.copy(), self._clock.monotonic()
        return {key[0] for key, record in records.items() if key[0] in triggers and record.stored.expires_at > now}

    def statistics(self) -> dict[str, int]:
        with self._lock:
            self._check_open()
            now = self._clock.monotonic()
            names = (
                source if source == positions.SOURCE or record.stored.state is State.RECORD else record.stored.state.value
                for (_, source, _), record in self._records.items()
                if record.stored.expires_at > now
            )
            return dict(Counter(names))

    def close(self) -> None:
        with self._lock:
            self._closed = True
        self._sweeper.close()

    def _apply_all(self, commands: Iterable[Command], now: float) -> list[Reply]:
        return [self._apply(command, now) for command in commands]

    def _apply(self, command: Command, now: float) -> Reply:
        key = (command.trigger, command.source, command.id)
        record = self._unexpired(key, now)
        before = None if record is None else record.stored
        after, reply = apply(before, command, now)
        if after is None:
            self._parked_index.move(key, self._records.pop(key, None), None)
        elif after is not before:
            if isinstance(command, Complete) and command.outgoing:
                self.outbox.add(command.trigger, command.outgoing)
            self._records[key] = updated = _updated_record(after, record, command, now)
            if after.expires_at == math.inf or (record is not None and record.copy is not None):
                self._parked_index.move(key, record, updated)
        return reply

    @contextmanager
    def _reading(self) -> Iterator[float]:
        with self._lock:
            self._check_open()
            yield self._clock.monotonic()

    def _find(self, keys: Iterable[Key], now: float) -> list[Record | None]:
        return [self._unexpired(key, now) for key in keys]

    def _unexpired(self, key: Key, now: float) -> Record | None:
        record = self._records.get(key)
        return record if record is not None and record.stored.expires_at > now else None

    def _check_open(self) -> None:
        if self._closed:
            raise HistoryUnavailableError("the in-memory history is closed")


def _updated_record(after: StoredEntry, record: Record | None, command: Command, now: float) -> Record:
    """Return the record after a command. The first parked copy of the message is kept until the entry is completed."""
    change = copy_change(None if record is None else record.stored, after, command)
    if change == "put":
        return Record(after, _parked_copy(command), now, next(_parkings))
    if change == "add":
        assert record is not None
        assert record.copy is not None
        assert isinstance(command, Join)
        return record._replace(stored=after, copy=replace(record.copy, envelope=record.copy.envelope + command.frame))
    return Record(after, None, 0.0) if record is None or change == "drop" else record._replace(stored=after)


def _parked_copy(command: Command) -> Park:
    if isinstance(command, Join):  # the first member of a join set
        return Park(trigger=command.trigger, id=command.id, source=command.source, token=command.token, envelope=command.frame)
    assert isinstance(command, Park)
    return command


def _parked_message(record: Record, now: float) -> ParkedMessage:
    stored, copy, parked_at, _ = record
    assert copy is not None
    return ParkedMessage(
        trigger=copy.trigger,
        id=copy.id,
        source=copy.source,
        reason=stored.reason or "",
        delivery_count=copy.delivery_count,
        age=now - parked_at,
        copies=stored.copies,
        owner=stored.owner,
        attempt=stored.attempt,
        envelope=copy.envelope,
        decision=stored.decision,
        decided_by=stored.decided_by,
        decided=0.0 if stored.decided_at is None else now - stored.decided_at,
        abandoned=stored.state is State.PROCESSING,
    )
