"""Reads parked messages through each trigger's sorted set, with `parked.lua`."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

from jmsclient.history.cursors import Place
from jmsclient.history.ids import SOURCES
from jmsclient.history.paging import Listed
from jmsclient.history.redis.encoding import (
    PARKED_FIELDS,
    KeyLayout,
    decode_parked,
    is_ready_to_apply,
    is_undecided,
    namespaces_of,
    source_of,
)
from jmsclient.history.redis.servers import Request
from jmsclient.history.results import ParkedMessage

SCRIPT = Path(__file__).with_name("parked.lua").read_text("utf-8")
READ_BATCH_SIZE = 100
HEAD_SIZE = 1000
"""The number of members at the head of an index that are examined for what the index does not record.

Workers run the oldest decided messages first, so the abandoned runs are among those. One that lies deeper is still listed as
decided, and the worker that takes it parks it again.
"""
TRIGGER_SOURCES = (*SOURCES, "activation")
"""The sources under which triggers park messages and join sets."""
Member = tuple[int, bytes]
"""The time and the entry's key of a member of an index."""
Predicate = Callable[[bytes, bool, bool], bool]


class RedisParkedIndex:
    """The `ParkedIndex` of a `RedisHistory`. A place's time is in microseconds.

    Args:
        keys: The namespace's keys.
        query: Sends requests to the server that has a key.
        checked: Returns a response, or raises if it is an error.
        indexes: Returns the keys of all the namespace's indexes.
    """

    def __init__(
        self,
        keys: KeyLayout,
        query: Callable[[bytes, Sequence[Request]], list[Any]],
        checked: Callable[[Any], Any],
        indexes: Callable[[], list[bytes]],
    ) -> None:
        self._keys = keys
        self._query = query
        self._checked = checked
        self._indexes = indexes

    def triggers(self) -> list[str]:
        return sorted(trigger for triggers in namespaces_of(self._indexes()).values() for trigger in triggers)

    def page(self, after: Place, limit: int, *, decided: bool) -> list[Listed]:
        index = self._keys.index(after.trigger)
        start = max(1, math.ceil(after.time)), self._keys.entry(*after[1:]) if after.source or after.id else b""
        if decided:
            return list(islice(self._walk(index, "decided", start, limit, is_ready_to_apply), limit))
        now, members, _ = self._members(index, "abandoned", (1, b""), HEAD_SIZE)
        abandoned = self._listed(index, sorted(member for member in members if member > start), now, is_undecided)
        waiting = self._walk(index, "undecided", start, limit, is_undecided)
        return list(islice(heapq.merge(waiting, abandoned, key=self._sort_key), limit))

    def count(self, trigger: str) -> tuple[int, bool]:
        index = self._keys.index(trigger)
        _, abandoned, undecided = self._members(index, "abandoned", (1, b""), HEAD_SIZE)
        return undecided + len(abandoned), True

    def find(self, trigger: str, source: str | None, ids: Collection[str]) -> list[ParkedMessage]:
        index = self._keys.index(trigger)
        now, head = self._time_and_members(index, HEAD_SIZE - 1 if source is None else 0)
        sources = {*TRIGGER_SOURCES, *map(source_of, head)} if source is None else [source]
        keys = [self._keys.entry(trigger, name, id_) for name in sorted(sources) for id_ in ids]
        return list(self._read(index, keys, now, lambda *entry: is_undecided(*entry) or is_ready_to_apply(*entry)).values())

    def all_undecided(self, triggers: Iterable[str]) -> Iterator[ParkedMessage]:
        """Examine every member of the triggers' indexes. All ages are from the same time, so that they can be compared."""
        listed_at = 0
        for index in map(self._keys.index, triggers):
            now, keys = self._time_and_members(index, -1)
            listed_at = now if self._keys.is_cluster else listed_at or now
            yield from self._read(index, keys, listed_at, is_undecided).values()

    def _walk(self, index: bytes, part: str, start: Member, size: int, predicate: Predicate) -> Iterator[Listed]:
        """Yield the messages in a part of the index that meet the predicate. A decided one that is running does not."""
        size = min(size, HEAD_SIZE)
        while True:
            now, members, _ = self._members(index, part, start, size)
            yield from self._listed(index, members, now, predicate)
            if len(members) < size:
                return
            start, size = members[-1], max(size, READ_BATCH_SIZE)

    def _members(self, index: bytes, part: str, start: Member, size: int) -> tuple[int, list[Member], int]:
        """Run the script. Return the server's time, the members, and the size of the undecided part."""
        now, members, undecided = self._checked(self._query(index, [("EVAL", SCRIPT, 1, index, part, size, *start)])[0])
        times = [abs(int(float(score))) for score in members[1::2]]
        return int(now), list(zip(times, members[::2], strict=True)), undecided

    def _time_and_members(self, index: bytes, last: int) -> tuple[int, list[bytes]]:
        (seconds, microseconds), keys = map(self._checked, self._query(index, [("TIME",), ("ZRANGE", index, 0, last)]))
        return int(seconds) * 1_000_000 + int(microseconds), keys

    def _listed(self, index: bytes, members: Sequence[Member], now: int, predicate: Predicate) -> list[Listed]:
        messages = self._read(index, [key for _, key in members], now, predicate)
        return [(time, messages[key]) for time, key in members if key in messages]

    def _read(self, index: bytes, keys: Sequence[bytes], now: int, predicate: Predicate) -> dict[bytes, ParkedMessage]:
        messages = {}
        for start in range(0, len(keys), READ_BATCH_SIZE):
            chunk = keys[start : start + READ_BATCH_SIZE]
            for key, values in zip(chunk, self._query(index, [("HMGET", key, *PARKED_FIELDS) for key in chunk]), strict=True):
                if isinstance(values, list) and values[0] is not None:  # skip a message that was settled after it was listed
                    *_, decision, _, _, state, lease = values
                    if predicate(state, decision is not None, int(lease or 0) <= now):
                        messages[key] = decode_parked(key, values, now)
        return messages

    def _sort_key(self, listed: Listed) -> tuple[float, bytes]:
        time, message = listed
        return time, self._keys.entry(message.trigger, message.source, message.id)
