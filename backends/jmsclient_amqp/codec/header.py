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
_MAX_DELIVERY_COUNT = (1 << 31) - 2  # plus this delivery, it still fits a JMS int and every history
_PROPERTIES = b"\x00\x53\x73"  # how their section begins, in its usual form


class Header(NamedTuple):
    """`ttl` in milliseconds or None; `first_acquirer` and `delivery_count` as sent, None where the field is null or absent."""

    durable: bool = False
    priority: int = DEFAULT_PRIORITY
    ttl: int | None = None
    first_acquirer: bool | None = None
    delivery_count: int | None = None


DEFAULT_HEADER = Header()


class HeaderCache:
    """Reads headers. One a connection, used by its I/O thread only."""

    def __init__(self) -> None:
        self._headers: dict[bytes, Header] = {}
        self._last_prefix = b""  # of the last message, header and annotations as they were,
        self._last_scan_state = INITIAL_SCAN_STATE  # what a walk finds there,
        self._last_header = DEFAULT_HEADER  # and what the header says

    def find(self, raw: bytes) -> tuple[Sections, Header]:
        """Where the sections of a message are, and its header. Raises MessageFormatError.

        Of one sender's messages, header and annotations mostly are the same bytes; these are walked and looked up once.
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
        """The header whose value begins at `offset` (0: there is none). Raises MessageFormatError."""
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
                if len(self._headers) >= _MAX_CACHED_HEADERS:  # ttl of a broker that counts it down: each is another
                    self._headers.clear()
                self._headers[key] = header
        return header


def read_header(raw: bytes, offset: int) -> Header:
    """Decode it. Raises MessageFormatError where a field has another type than it must have."""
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
    """The time that the message itself names, in seconds since 1970.

    Only a message whose properties can hold one is looked into: if the first byte that could begin a time stamp is where the
    creation time of a list of ten is, then there is none before it."""
    properties = sections.properties
    if not properties or raw[properties] == 0x45:
        return None
    if raw[properties] == 0xC0 and raw[properties + 1]:
        end = properties + 2 + raw[properties + 1]
        count = raw[properties + 2]
        first_timestamp = raw.find(b"\x83", properties + 3, end) if count >= 9 else -1
        if first_timestamp < 0 or (count == 10 and first_timestamp == end - 9):
            return None
    fields, _ = read(raw, properties)
    if isinstance(fields, list) and len(fields) > 8 and isinstance(fields[8], int) and fields[8] > 0:
        return fields[8] / 1000
    return None


# -- the delivery count (IF-11), as the application sees it ---------------------------------------------------------------


def exact_count(header: Header) -> int:
    """The standard counts failed attempts from 0; an absent count is 0."""
    return (header.delivery_count or 0) + 1


def no_count(header: Header) -> int:
    """The broker's count is not to be believed."""
    return -1


def derived_count(header: Header) -> int:
    """The delivery count that follows from a flag: as far as the broker knows, nobody had the message before its first acquirer
    (IF-11)."""
    return 1 if header.first_acquirer else 2
