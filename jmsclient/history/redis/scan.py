"""Reads the entries among the keys that SCAN has found, in calls of a limited size."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from jmsclient.history.redis.compact import BUCKET_SIZE, is_bucket, is_full_entry, unexpired
from jmsclient.history.redis.encoding import decode_lookup, id_of, lookup_requests_for, source_of, trigger_of
from jmsclient.history.redis.servers import Request
from jmsclient.history.scans import SCAN_PAGE_SIZE, EntryPage, ScannedEntry

BUCKETS_PER_CALL = SCAN_PAGE_SIZE // BUCKET_SIZE


@dataclass(frozen=True, slots=True)
class RedisScan:
    """Reads from one server. `execute` returns the responses to requests, and `checked` raises a response that is an error."""

    execute: Callable[[Sequence[Request]], list[Any]]
    checked: Callable[[Any], Any]
    sources: Collection[str]

    def pages(self, keys: Sequence[bytes]) -> Iterator[EntryPage]:
        full = [key for key in keys if is_full_entry(key) and source_of(key) in self.sources]
        for start in range(0, len(full), SCAN_PAGE_SIZE):
            yield self._full_entries(full[start : start + SCAN_PAGE_SIZE])
        buckets = list(filter(is_bucket, keys))
        for start in range(0, len(buckets), BUCKETS_PER_CALL):
            yield self._compact_entries(buckets[start : start + BUCKETS_PER_CALL])

    def _full_entries(self, keys: Sequence[bytes]) -> EntryPage:
        now, values = self._read(lookup_requests_for(keys))
        entries = []
        for key, fields, ttl in zip(keys, values[::2], values[1::2], strict=True):
            # A key of another type is an unknown entry. Any other error, such as a moved slot, would hide the real entry.
            is_foreign = isinstance(fields, Exception) and str(fields).startswith("WRONGTYPE")
            if (entry := decode_lookup(fields if is_foreign else self.checked(fields), self.checked(ttl), now)) is not None:
                entries.append(ScannedEntry(trigger_of(key), source_of(key), id_of(key), entry))
        return EntryPage(now / 1e6, entries)

    def _compact_entries(self, buckets: Sequence[bytes]) -> EntryPage:
        now, contents = self._read([("HGETALL", bucket) for bucket in buckets])
        entries = [
            ScannedEntry(trigger, "", None, compact.to_entry())
            for trigger, fields in zip(map(trigger_of, buckets), contents, strict=True)
            for compact in unexpired(self.checked(fields)[1::2], now)
        ]
        return EntryPage(now / 1e6, entries)

    def _read(self, requests: Sequence[Request]) -> tuple[int, list[Any]]:
        """Return the server's time in microseconds, and the responses. The time is read last, so that no entry is newer."""
        *responses, server_time = self.execute([*requests, ("TIME",)])
        seconds, microseconds = self.checked(server_time)
        return int(seconds) * 1_000_000 + int(microseconds), responses
