"""Estimates the memory that a Redis history takes, and warns if the current rate will exceed `maxmemory`."""

from __future__ import annotations

import json
import logging
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from jmsclient.events import emit
from jmsclient.history.commands import Claim, CommandBatch, Complete, Replace
from jmsclient.history.ids import LEASE_TRIGGER
from jmsclient.history.notices import NoticeBoard
from jmsclient.history.owner import this_process
from jmsclient.history.redis.compact import is_bucket, is_full_entry, unexpired
from jmsclient.history.redis.encoding import MAX_DURATION, RECORD_FIELD, KeyLayout
from jmsclient.history.redis.servers import ConnectionManager, Request, read_info
from jmsclient.history.size import LONG_LIVED, RATE_WINDOW, HistorySize, format_bytes, rate_window

FULL_BYTES, COMPACT_BYTES = 330, 38
"""The typical memory per id in a large history, without a body hash."""
KEY_OVERHEAD = 48
"""The bytes that MEMORY USAGE leaves out: a key's expiry time and its slots in the server's tables."""
SAMPLED_ENTRIES = 100_000
SAMPLED_BUCKETS = 2_000
GROWTH_INTERVAL = 10.0
GROWTH = "growth.1"
"""The subject under which each worker posts the bytes that its triggers will take, by the key of their loss mark."""

Execute = Callable[[Sequence[Request]], list[Any]]


class _Completion(NamedTuple):
    """A completed id. `weight` is the number of ids that it represents in a sample, and `bytes` is its size in a large history."""

    age: float
    ttl: float
    bytes: float
    weight: float


class _SizeSample:
    """Counts keys and keeps the first `limit`. SCAN returns keys in the order of their hashes, so these are a fair sample."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._keys: list[bytes] = []
        self._count = 0

    @property
    def weight(self) -> float:
        return self._count / len(self._keys)

    def add(self, keys: list[bytes]) -> None:
        self._count += len(keys)
        self._keys += keys[: self._limit - len(self._keys)]

    def pages(self) -> Iterator[list[bytes]]:
        return (self._keys[start : start + 500] for start in range(0, len(self._keys), 500))


class SizeSurvey:
    """Estimates the size of a namespace from a sample of its keys."""

    def __init__(self) -> None:
        self._ids = self._bytes = 0.0
        self._completions: list[_Completion] = []
        self._records: list[_Completion] = []

    def add_server(self, pages: Iterable[list[bytes]], execute: Execute) -> None:
        """Add the keys of one server. `execute` sends requests to that server."""
        entries = _SizeSample(SAMPLED_ENTRIES)
        buckets = _SizeSample(SAMPLED_BUCKETS)
        for page in pages:
            entries.add(list(filter(is_full_entry, page)))
            buckets.add(list(filter(is_bucket, page)))
        for keys in entries.pages():
            self._add_entries(keys, entries.weight, execute)
        for keys in buckets.pages():
            self._add_buckets(keys, buckets.weight, execute)

    def result(self) -> HistorySize:
        window = rate_window(max((completion.age for completion in self._completions), default=0.0))
        recent = [completion for completion in self._completions if completion.age < RATE_WINDOW]
        records = [record for record in self._records if record.age < RATE_WINDOW and record.ttl < LONG_LIVED]
        return HistorySize(
            ids=round(self._ids),
            bytes=round(self._bytes),
            ids_per_second=sum(completion.weight for completion in recent) / window,
            projected_bytes=round(sum(weight * size * ttl for _, ttl, size, weight in recent + records) / window),
        )

    def _add_entries(self, keys: Sequence[bytes], weight: float, execute: Execute) -> None:
        names = ("s", "u", RECORD_FIELD)
        now, responses = _read(keys, execute, lambda key: [("MEMORY", "USAGE", key), ("HMGET", key, *names), ("PTTL", key)])
        for usage, fields, remaining in zip(responses[::3], responses[1::3], responses[2::3], strict=True):
            if not isinstance(fields, list) or not any(fields):
                continue
            size = usage + KEY_OVERHEAD if isinstance(usage, int) else FULL_BYTES  # the user may not run MEMORY
            self._bytes += weight * size
            if (record := fields[2]) is not None:
                age = (now - int(record.partition(b" ")[0])) / 1e6
                self._records.append(_Completion(age, age + remaining / 1000, size, weight))
                continue
            self._ids += weight
            if fields[0] == b"completed" and fields[1] is not None:
                age = (now - int(fields[1])) / 1e6
                self._completions.append(_Completion(age, age + remaining / 1000, size, weight))

    def _add_buckets(self, keys: Sequence[bytes], weight: float, execute: Execute) -> None:
        now, responses = _read(keys, execute, lambda key: [("MEMORY", "USAGE", key), ("HGETALL", key)])
        for usage, fields in zip(responses[::2], responses[1::2], strict=True):
            entries = unexpired(fields[1::2], now) if isinstance(fields, list) else []
            completions = [_Completion(age, ttl, COMPACT_BYTES + len(body_hash or b""), weight) for age, ttl, body_hash in entries]
            self._ids += weight * len(completions)
            self._bytes += weight * (usage + KEY_OVERHEAD if isinstance(usage, int) else sum(one.bytes for one in completions))
            self._completions += completions


def _read(keys: Sequence[bytes], execute: Execute, requests_for: Callable[[bytes], list[Request]]) -> tuple[int, list[Any]]:
    """Return the server's time in microseconds, and the responses to the requests for each key."""
    *responses, server_time = execute([*(request for key in keys for request in requests_for(key)), ("TIME",)])
    if isinstance(server_time, Exception):
        raise server_time
    return int(server_time[0]) * 1_000_000 + int(server_time[1]), responses


class GrowthCheck:
    """Warns once if the completions of the last minute, kept for their `history_ttl`, would exceed a server's `maxmemory`.

    Each worker counts its own completions and posts the result on `board`, which all namespaces share. The sum therefore covers
    every worker that uses the server, without a scan. Thread-safe.
    """

    def __init__(self, connections: ConnectionManager, keys: KeyLayout, board: NoticeBoard, display_name: str) -> None:
        self._connections = connections
        self._keys = keys
        self._board = board
        self._display_name = display_name
        self._lock = threading.Lock()  # guards _totals and _samples
        self._totals: Counter[str] = Counter()  # bytes times history_ttl, by trigger
        self._samples = deque([(time.monotonic(), Counter[str]())], maxlen=int(RATE_WINDOW / GROWTH_INTERVAL))
        self._has_warned = False

    def count(self, batches: Sequence[CommandBatch], *, compact: bool) -> None:
        """Count the memory that these commands will take."""
        for batch in batches:
            command = batch.like
            if command.trigger == LEASE_TRIGGER:  # each renewal replaces the previous one
                continue
            if isinstance(command, Complete):
                size = COMPACT_BYTES if compact and command.outcome == "done" else FULL_BYTES
            elif isinstance(command, Replace) and RATE_WINDOW < command.history_ttl < LONG_LIVED:
                size = FULL_BYTES + len(command.value)
            elif batch.body_hashes:
                size = len(batch.body_hashes[0])
            elif isinstance(command, Claim) and command.body_hash:
                size = len(command.body_hash)
            else:
                continue
            with self._lock:
                self._totals[command.trigger] += int(size * len(batch.ids) * min(command.history_ttl, MAX_DURATION))

    def check(self) -> None:
        """Compare the projected size with `maxmemory`, if a check is due. Raises HistoryUnavailableError or one of REDIS_ERRORS."""
        own = self._take_projection()
        if not own:
            return
        servers = self._connections.servers
        limits = {pool: self._limit(pool) for pool in set(map(servers.pool, own))}
        if not any(limits.values()):
            return
        projected: Counter[Any] = Counter()
        for mark, size in (*own.items(), *self._other_workers()):
            projected[servers.pool(mark)] += size
        for pool, limit in limits.items():
            if 0 < limit < projected[pool] and not self._has_warned:
                self._has_warned = True
                self._warn(projected[pool], limit)
        self._board.post(GROWTH, self._name(), json.dumps(own), 2 * GROWTH_INTERVAL)

    def _name(self) -> str:
        return f"{this_process()}#{id(self)}"  # a forked process must not replace its parent's notice

    def _take_projection(self) -> Counter[str]:
        """Return the bytes that this process's current rate leads to, by loss mark. Empty unless a check is due."""
        projected: Counter[str] = Counter()
        with self._lock:
            now = time.monotonic()
            if now - self._samples[-1][0] < GROWTH_INTERVAL:
                return projected
            since, earlier = self._samples[0]
            growth = self._totals - earlier
            self._samples.append((now, self._totals.copy()))
        for trigger, total in growth.items():
            projected[self._keys.mark(trigger)] += round(total / (now - since))
        return projected

    def _other_workers(self) -> Iterator[tuple[str, int]]:
        for notice in self._board.read(GROWTH):
            if notice.name != self._name():
                with suppress(ValueError, TypeError, AttributeError, RecursionError):  # the notice has another format
                    yield from [(mark, int(size)) for mark, size in json.loads(notice.text).items()]

    def _limit(self, pool: Any) -> int:
        with self._connections.connection(pool) as connection:
            return int(read_info(connection, "memory").get("maxmemory", 0))

    def _warn(self, projected: int, limit: int) -> None:
        text = (
            f"history {self._display_name} will grow to about {format_bytes(projected)} at the current rate, but maxmemory is "
            f"{format_bytes(limit)}; raise maxmemory, shorten history_ttl, or set compact=yes in the URL if it is not set"
        )
        emit(
            "history",
            "history_outgrows_memory",
            text,
            level=logging.WARNING,
            history=self._display_name,
            projected_bytes=projected,
            maxmemory=limit,
        )
