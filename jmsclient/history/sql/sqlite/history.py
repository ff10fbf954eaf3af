"""A durable history in a SQLite file, shared by the processes of one machine.

Each exchange is one IMMEDIATE transaction (TR-38) that survives a power failure. A sweeper removes expired entries (TR-44).
"""

from __future__ import annotations

import math
import os
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from jmsclient.clock import SYSTEM_CLOCK, Duration, to_seconds
from jmsclient.history.commands import Command, Complete, Entry, Park, Replace, Reply
from jmsclient.history.contract import OPERATION_TIMEOUT
from jmsclient.history.entries import StoredEntry, apply, is_cautious
from jmsclient.history.namespace_view import NamespaceView
from jmsclient.history.paging import PagedHistory, ParkingClock
from jmsclient.history.results import ParkedMessage
from jmsclient.history.scans import EntryPage
from jmsclient.history.size import HistorySize
from jmsclient.history.sql.drivers import Driver, driver_of
from jmsclient.history.sql.notices import SqlNoticeBoard
from jmsclient.history.sql.outbox import SqlOutbox
from jmsclient.history.sql.parked import SqlParkedIndex
from jmsclient.history.sql.rows import COLUMNS, Key, RowWriter, from_row, list_namespaces
from jmsclient.history.sql.scan import SqlScan
from jmsclient.history.sql.size import measure_size
from jmsclient.history.sql.sqlite.connection import SqliteConnection
from jmsclient.history.sql.statements import ADD, COPY, DELETE, SELECT, STATES, UNPARK
from jmsclient.history.sql.store import SWEEP_BATCH_SIZE
from jmsclient.history.sweeper import Sweeper
from jmsclient.system.boot_clock import BootClock

_SELECT, _DELETE, _SELECT_ENVELOPE, _UPDATE_ENVELOPE, _UNPARK, _STATES = (
    statement.replace("jmsclient_", "") for statement in (SELECT, DELETE, COPY, ADD, UNPARK, STATES)
)
_WRITE = f"INSERT OR REPLACE INTO entries (namespace, trigger_id, source, id, {COLUMNS}) VALUES ({', '.join('?' * 23)})"  # noqa: S608
_PARK = "INSERT OR REPLACE INTO parked VALUES (?, ?, ?, ?, ?, ?, ?)"
_SELECT_EXPIRED = "SELECT namespace, trigger_id, source, id FROM entries WHERE expires_at <= ?"
_WRITER = RowWriter(delete=_DELETE, write=_WRITE, park=_PARK, copy=_SELECT_ENVELOPE, add=_UPDATE_ENVELOPE, unpark=_UNPARK)


class SqliteHistory(PagedHistory):
    """A `DocumentHistory` in its own SQLite file. It is safe to use from several threads and processes, and after a fork.

    `clock` is the machine's boot clock. The constructor raises StoreError or StoreFormatError if the file is unusable, and leaves
    the file unchanged. With `may_forget`, a worker accepts a file on a container's own file system or in memory.
    """

    durable = True
    supports_records = True

    def __init__(
        self,
        path: str | Path,
        *,
        namespace: str | None = None,
        may_forget: bool = False,
        clock: BootClock | None = None,
        operation_timeout: Duration = OPERATION_TIMEOUT,
    ) -> None:
        namespace = self._set_namespace(namespace)
        self._set_may_forget(may_forget)
        # Resolve symbolic links, because SQLite keeps its write-ahead log next to the real file.
        self._file = file = SqliteConnection(Path(os.path.realpath(path)), clock or BootClock(), to_seconds(operation_timeout))
        self.file = file.path
        self.display_url = f"sqlite:{file.path}"
        self.outbox: SqlOutbox
        self.notices, self.outbox = self._notices_and_outbox(namespace)
        self._parked_index = SqlParkedIndex(namespace, "", partial(_lend_driver, file.reading), lambda _: file.now())
        self._parking_clock = ParkingClock()
        self._sweeper = Sweeper(SYSTEM_CLOCK, self.purge_expired)
        if file.migrates:  # a read-only CLI command does not sweep
            self._sweeper.watch(float("inf"))  # also sweep the entries that earlier processes left

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if not commands:
            return []
        with self._file.transaction() as connection:
            now = self._file.now()
            replies = [self._apply(connection, command, now) for command in commands]
        self._sweeper.watch(min(command.history_ttl for command in commands))
        return replies

    def lookup_many(self, trigger: str, ids: Iterable[tuple[str, str]]) -> list[Entry | None]:
        keys = [(self.namespace, trigger, source, id_) for id_, source in ids]
        with self._file.locked() as connection:
            now = self._file.now()
            entries = list(map(lambda key: _read(connection, key, now), keys))  # noqa: C417  # no loop under a lock (IF-40)
        return [None if stored is None else stored.to_entry(now) for stored in entries]

    def scan_entries(self, trigger: str | None, sources: Collection[str]) -> Iterator[EntryPage]:
        reading = partial(_lend_driver, self._file.reading)
        return SqlScan(self, "entries", reading, lambda _: self._file.now()).pages(trigger, sources)

    def purge_expired(self) -> int:
        with self._file.reading() as connection:
            now = self._file.now()
            keys: list[Key] = connection.execute(_SELECT_EXPIRED, (now,)).fetchall()
        removed = 0
        for start in range(0, len(keys), SWEEP_BATCH_SIZE):
            with self._file.transaction() as connection:
                for key in keys[start : start + SWEEP_BATCH_SIZE]:
                    removed += connection.execute(f"{_DELETE} AND expires_at <= ?", (*key, now)).rowcount
        return removed

    def trust(self, triggers: Iterable[str] = ()) -> bool:
        with self._file.transaction() as connection:
            return self._file.trust(connection)

    def seconds_since_loss(self, trigger: str) -> float:
        return self._file.known_loss_age

    def list_decided(self, trigger: str | None = None, *, limit: int = 100) -> list[ParkedMessage]:
        self._file.refresh_loss()  # a trigger calls this method regularly even while it is idle
        return super().list_decided(trigger, limit=limit)

    @property
    def swept(self) -> int:
        return self._sweeper.removed

    def namespaces(self) -> dict[str, set[str]]:
        with self._file.reading() as connection:
            return list_namespaces("entries", self._file.now(), lambda sql, values: connection.execute(sql, values).fetchall())

    def view(self, namespace: str | None = None) -> NamespaceView:
        view = super().view(namespace)
        if view.name == self.namespace:
            return view
        notices, outbox = self._notices_and_outbox(view.name)
        return replace(view, notices=notices, outbox=outbox)

    def _notices_and_outbox(self, namespace: str) -> tuple[SqlNoticeBoard, SqlOutbox]:
        file = self._file
        writing = partial(_lend_driver, file.transaction)
        reading = partial(_lend_driver, file.locked)
        notices = SqlNoticeBoard(namespace, writing=writing, reading=reading, now=lambda _: file.now())
        return notices, SqlOutbox(namespace, writing=writing, reading=reading, now=lambda _: file.now())

    def statistics(self) -> dict[str, int]:
        with self._file.reading() as connection:
            return dict(connection.execute(_STATES, (self.namespace, self._file.now())))

    def size(self) -> HistorySize:
        with self._file.reading() as connection:
            return measure_size(driver_of(connection), "entries", self.namespace, self._file.now())

    def close(self) -> None:
        self._sweeper.close()
        self._file.close()

    def __repr__(self) -> str:
        return f"SqliteHistory({str(self._file.path)!r}, namespace={self.namespace!r})"

    def _apply(self, connection: sqlite3.Connection, command: Command, now: float) -> Reply:
        key = (self.namespace, command.trigger, command.source, command.id)
        now = self._parking_clock.next(now) if isinstance(command, Park) else now
        before = _read(connection, key, now)
        is_affected = before is None or isinstance(command, Replace)
        since_loss = self._file.since_loss(connection, command, now) if is_affected else math.inf
        after, reply = apply(before, command, now, cautious=is_cautious(before, command, now, since_loss))
        if after is before:
            return reply
        _WRITER.save(connection.execute, key, command, before=before, after=after, now=now)
        if isinstance(command, Complete) and command.outgoing:
            self.outbox.add(connection, command.trigger, command.outgoing)
        return reply


@contextmanager
def _lend_driver(lend: Callable[[], AbstractContextManager[sqlite3.Connection]]) -> Iterator[Driver]:
    with lend() as connection:
        yield driver_of(connection)


def _read(connection: sqlite3.Connection, key: Key, now: float) -> StoredEntry | None:
    row = connection.execute(_SELECT, key).fetchone()
    return stored if row is not None and (stored := from_row(row)).expires_at > now else None
