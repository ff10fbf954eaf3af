"""Reads a delivery's header: persistence, priority, time to live and delivery count (AMQP 1.0 section 3.2.1).

Headers repeat, so each connection has a small cache keyed by their bytes.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from jmsclient.errors import MessageFormatError
from jmsclient.message import DEFAULT_PRIORITY
from jmsclient_amqp.codec.sections import ANNOTATIONS, INITIAL_SCAN_STATE, ScanState, Sections, scan, scan_common
from jmsclient_amqp.primitives import read

_MAX_CACHED_HEADERS = 1024
# This limit leaves room to add 1 for the current delivery, so that the count still fits a JMS int and every history store.
_MAX_DELIVERY_COUNT = (1 << 31) - 2
_PROPERTIES = b"\x00\x53\x73"  # the usual encoding of the properties section's descriptor


class Header(NamedTuple):
    """A decoded header section. `ttl` is in milliseconds. The last three fields are None if they were null or absent."""

    durable: bool = False
    priority: int = DEFAULT_PRIORITY
    ttl: int | None = None
    first_acquirer: bool | None = None
    delivery_count: int | None = None


DEFAULT_HEADER = Header()


class HeaderCache:
    """Decodes and caches message headers. Each connection has one instance, which only its I/O thread uses."""

    def __init__(self) -> None:
        self._headers: dict[bytes, Header] = {}
        self._last_prefix = b""  # the encoded header and annotations of the last message
        self._last_scan_state = INITIAL_SCAN_STATE  # the state of the section scan after `_last_prefix`
        self._last_header = DEFAULT_HEADER  # the decoded header in `_last_prefix`

    def find(self, raw: bytes) -> tuple[Sections, Header]:
        """Return the section offsets and the header of a message. Raises MessageFormatError.

        Messages from one sender usually start with the same header and annotations, so that prefix is scanned only once.
        """
        prefix = self._last_prefix
        if prefix and raw.startswith(prefix):
            return scan_common(raw, self._last_scan_state) or scan(raw, self._last_scan_state), self._last_header
        sections = scan(raw)
        header = self.header_at(raw, sections.header)
        end = sections.properties - len(_PROPERTIES)
        if sections.annotations and raw[end : sections.properties] == _PROPERTIES:
            self._last_prefix = raw[:end]
            self._last_scan_state = ScanState(sections.header, sections.annotations, ANNOTATIONS, end)
            self._last_header = header
        return sections, header

    def header_at(self, raw: bytes, offset: int) -> Header:
        """Return the header at `offset`, or the default header if `offset` is 0. Raises MessageFormatError."""
        if not offset:
            return DEFAULT_HEADER
        key = (
            raw[offset : offset + 2 + raw[offset + 1]]
            if raw[offset] == 0xC0
            else raw[offset : offset + 1]
            if raw[offset] == 0x45
            else None
        )
        header = None if key is None else self._headers.get(key)
        if header is None:
            header = read_header(raw, offset)
            if key is not None:
                # Limit the cache, because every header is different if the broker counts down the time to live.
                if len(self._headers) >= _MAX_CACHED_HEADERS:
                    self._headers.clear()
                self._headers[key] = header
        return header


def read_header(raw: bytes, offset: int) -> Header:
    """Decode the header section at `offset`. Raises MessageFormatError if a field has the wrong type."""
    fields, _ = read(raw, offset)
    if not isinstance(fields, list):
        raise MessageFormatError("the header of the message is not a list")
    values: list[Any] = [*fields[:5], *[None] * (5 - len(fields[:5]))]
    durable, priority, ttl, first_acquirer, count = values
    for value, kind in ((durable, bool), (priority, int), (ttl, int), (first_acquirer, bool), (count, int)):
        if value is not None and (not isinstance(value, kind) or (kind is int and isinstance(value, bool))):
            raise MessageFormatError(f"the header of the message contains {value!r} instead of a {kind.__name__}")
    return Header(
        bool(durable),
        DEFAULT_PRIORITY if priority is None else max(0, min(int(priority), 9)),
        None if ttl is None else int(ttl),
        first_acquirer,
        None if count is None else max(0, min(int(count), _MAX_DELIVERY_COUNT)),
    )


def absolute_expiry(raw: bytes, sections: Sections) -> float | None:
    """Return the message's absolute-expiry-time in seconds since 1970, or None.

    Decoding the properties section is skipped if the section cannot contain an expiry. That is the case if it has no timestamp
    constructor (0x83), or if its first timestamp is the creation-time at the end of a list of ten fields.
    """
    properties = sections.properties
    if not properties or raw[properties] == 0x45:
        return None
    if raw[properties] == 0xC0 and raw[properties + 1]:
        end = properties + 2 + raw[properties + 1]
        count = raw[properties + 2]
        timestamp_offset = raw.find(b"\x83", properties + 3, end) if count >= 9 else -1
        if timestamp_offset < 0 or (count == 10 and timestamp_offset == end - 9):
            return None
    fields, _ = read(raw, properties)
    if isinstance(fields, list) and len(fields) > 8 and isinstance(fields[8], int) and fields[8] > 0:
        return fields[8] / 1000
    return None


# -- the delivery count that the application sees (IF-11) -----------------------------------------------------------------


def exact_count(header: Header) -> int:
    """Return the JMS delivery count, which starts at 1. AMQP's delivery-count is the number of failed attempts, 0 if absent."""
    return (header.delivery_count or 0) + 1


def no_count(header: Header) -> int:
    """Return -1 (unknown), for a broker whose delivery count is unreliable."""
    return -1


def derived_count(header: Header) -> int:
    """Return 1 if the first-acquirer flag is set and 2 otherwise, for a broker that keeps no count (IF-11)."""
    return 1 if header.first_acquirer else 2
