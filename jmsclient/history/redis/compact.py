"""Reads compact entries, whose layout `compact.lua` describes, and decides when a worker may write them (TR-85)."""

from __future__ import annotations

import hashlib
import json
import logging
import threading
import time
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from redis.exceptions import MaxConnectionsError

from jmsclient.errors import HistoryUnavailableError
from jmsclient.events import emit
from jmsclient.history.entries import Entry, State
from jmsclient.history.notices import COMPACT_ENTRIES, HEARTBEATS, Notice, NoticeBoard
from jmsclient.history.owner import is_dead
from jmsclient.history.redis.servers import Request

CHECK_INTERVAL = 1.0
RETRY_INTERVAL = 10.0
"""The seconds until the next check of the heartbeats after a check has failed."""
MISSED_HEARTBEATS = 2
"""The number of intervals for which an older worker's heartbeat must be absent, because a restarted server may have lost it."""


class CompactEntry(NamedTuple):
    """The value of a bucket's field. `age` and `ttl` are in seconds."""

    age: float
    ttl: float
    body_hash: bytes | None

    def to_entry(self) -> Entry:
        return Entry(
            state=State.COMPLETED, outcome="done", body_hash=self.body_hash, started=self.age, updated=self.age, compact=True
        )


def unexpired(values: Iterable[object], now: int) -> list[CompactEntry]:
    """Decode the values of bucket fields, and skip missing and expired ones. `now` is the server's time in microseconds."""
    entries = []
    for value in values:
        if isinstance(value, bytes):
            age = now // 1000 - int.from_bytes(value[:6])
            ttl = int.from_bytes(value[6:11])
            if age <= ttl:
                entries.append(CompactEntry(max(0, age) / 1000, ttl / 1000, value[14:] or None))
    return entries


def lookup_requests(root: bytes, key: bytes, levels: int) -> list[Request]:
    """Return one request per level for the compact form of the entry `key`."""
    digest = hashlib.sha1(key, usedforsecurity=False).digest()
    return [("HGET", root + digest.hex()[: 2 + level].encode(), digest[5:]) for level in range(1, levels + 1)]


def is_full_entry(key: bytes) -> bool:
    """Return whether a key that matches `KeyLayout.entries` is a full entry, rather than a bucket or a root."""
    return key.partition(b"}")[2].startswith(b":")


def is_bucket(key: bytes) -> bool:
    """Return whether a key that matches `KeyLayout.entries` is a bucket of compact entries."""
    return not is_full_entry(key) and not key.endswith(b"/")


class OlderWorker(NamedTuple):
    """A process that cannot read compact entries, and the seconds between its heartbeats."""

    owner: str
    interval: float


class CompactionGate:
    """Allows compact entries only while no older worker of the namespace has a heartbeat. Thread-safe.

    The heartbeat of a killed worker counts until it expires, unless this process can see that the worker is dead. Its age proves
    nothing, because no worker can post while the history is unavailable.
    """

    def __init__(self, board: NoticeBoard, display_name: str, *, enabled: bool) -> None:
        self._board = board
        self._display_name = display_name
        self._enabled = enabled
        self._lock = threading.Lock()  # lets one thread check at a time
        self._next_check_at = 0.0
        self._awaited: Sequence[OlderWorker] = ()
        self._absent_since: float | None = None
        self._is_open = False

    def is_open(self) -> bool:
        """Return whether to write compact entries. Reads the heartbeats if a check is due. Raises HistoryUnavailableError."""
        if self._enabled and time.monotonic() >= self._next_check_at and self._lock.acquire(blocking=False):
            try:
                self._check()
            except HistoryUnavailableError as error:
                if not isinstance(error.__cause__, MaxConnectionsError):  # the next call may find a free connection
                    self._is_open, self._absent_since, self._next_check_at = False, None, time.monotonic() + RETRY_INTERVAL
                raise
            finally:
                self._lock.release()
        return self._is_open

    def _check(self) -> None:
        older = [worker for notice in self._board.read(HEARTBEATS) if (worker := _older_worker(notice)) is not None]
        now = time.monotonic()
        if older:
            if not self._awaited:
                self._report_wait(older)
            self._awaited, self._absent_since = older, None
        elif self._awaited:
            self._absent_since = self._absent_since or now
            if all(is_dead(owner) or now - self._absent_since > MISSED_HEARTBEATS * interval for owner, interval in self._awaited):
                self._awaited = ()
                text = f"history {self._display_name}: the older workers have stopped, so completed ids are now stored compactly"
                emit("history", "history_compacts", text, level=logging.INFO, history=self._display_name)
        self._is_open, self._next_check_at = not self._awaited, now + CHECK_INTERVAL

    def _report_wait(self, older: Sequence[OlderWorker]) -> None:
        names = sorted({worker.owner.partition("/")[0] for worker in older})
        text = (
            f"history {self._display_name}: compact=yes waits for these workers of an older release to stop: {', '.join(names)}. "
            "They cannot read compact entries, and would run a duplicate of any id that already has one; upgrade them"
        )
        emit("history", "history_compaction_waits", text, level=logging.WARNING, history=self._display_name, workers=names)


def _older_worker(heartbeat: Notice) -> OlderWorker | None:
    """Return the worker that posted this heartbeat, unless it reads compact entries or is dead."""
    try:
        record = json.loads(heartbeat.text)
        worker = OlderWorker(str(record["status"]["owner"]), float(record["interval"]))
        return None if COMPACT_ENTRIES in record.get("reads", ()) or is_dead(worker.owner) else worker
    except (ValueError, KeyError, TypeError, RecursionError):  # the notice is not a heartbeat
        return None
