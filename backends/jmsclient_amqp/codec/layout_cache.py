"""Reuses the parsed layout of one message for later messages of the same shape. This is the hot path of receiving.

One sender's messages differ in id, timestamp, property values and body, none of which affects the section offsets, header or
expiry. The remaining bytes are compared, in one call, with those of an earlier message of the same length.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from jmsclient_amqp.codec.header import Header, HeaderCache, absolute_expiry
from jmsclient_amqp.codec.sections import Sections
from jmsclient_amqp.primitives import skip

_MAX_LAYOUTS: Final = 256
_LEARN_INTERVAL: Final = 16
"""The number of cache misses to ignore after a layout was cached, before the next layout is cached.

If all messages differ, caching every layout would cost more than it saves.
"""
_FIELDS_THROUGH_CREATION_TIME: Final = 10
"""The number of fields in a properties section that ends with creation-time."""

# AMQP's type codes. A name that ends in 8 has a one-byte size.
_TIMESTAMP: Final = 0x83
_STRING8: Final = 0xA1
_LIST8: Final = 0xC0
_MAP8: Final = 0xC1


class MessageLayout(NamedTuple):
    """The parts of a message that are needed on arrival.

    `absolute_expiry` is in seconds since 1970. It is None if the message has no such field or has a time to live.
    """

    sections: Sections
    header: Header
    absolute_expiry: float | None

    def expires_at(self, now: float) -> float | None:
        """Return the expiry time of a message that arrives at `now`, in seconds since 1970, or None if it never expires.

        The time to live counts from the arrival, because the broker has just treated the message as unexpired and the sender's
        clock may be wrong. The absolute expiry time applies only if there is no time to live (RA-11).
        """
        return now + self.header.ttl / 1000 if self.header.ttl else self.absolute_expiry


class LayoutCache:
    """Parses and caches message layouts. Each connection has one instance, which only its I/O thread uses."""

    def __init__(self) -> None:
        self._headers = HeaderCache()
        self._layouts: dict[int, tuple[Struct, tuple[bytes, ...], MessageLayout]] = {}  # keyed by message length
        self._misses_to_skip = 0

    def find(self, raw: bytes) -> MessageLayout:
        """Return the layout of an encoded message. Raises MessageFormatError if the message is malformed."""
        cached = self._layouts.get(len(raw))
        if cached is not None:
            unpacker, expected, layout = cached
            if unpacker.unpack_from(raw) == expected:
                return layout
        sections, header = self._headers.find(raw)
        layout = MessageLayout(sections, header, None if header.ttl else absolute_expiry(raw, sections))
        if self._misses_to_skip:
            self._misses_to_skip -= 1
        else:
            self._misses_to_skip = _LEARN_INTERVAL
            self._cache_layout(raw, layout)
        return layout

    def _cache_layout(self, raw: bytes, layout: MessageLayout) -> None:
        """Cache the layout, with the bytes that determine it, if the message has the common form."""
        if layout.absolute_expiry is not None:
            return  # the expiry time differs from message to message
        unpacker = _layout_unpacker(raw, layout.sections)
        if unpacker is not None and unpacker.size <= len(raw):
            if len(self._layouts) >= _MAX_LAYOUTS:
                self._layouts.clear()
            self._layouts[len(raw)] = unpacker, unpacker.unpack_from(raw), layout


def _layout_unpacker(raw: bytes, sections: Sections) -> Struct | None:
    """Return a `Struct` that extracts the bytes that determine the layout, or None unless the message has the common form.

    The common form has a string id, one-byte sizes in the sections before the body, and a single body section at the end.
    """
    _, _, properties, application, body, _, _ = sections
    if not properties or not body:
        return None
    has_short_string_id = raw[properties] == _LIST8 and raw[properties + 3] == _STRING8
    if not has_short_string_id or skip(raw, body) != len(raw):
        return None
    id_start = properties + 5
    id_end = id_start + raw[properties + 4]
    end = properties + 2 + raw[properties + 1]
    ends_with_timestamp = raw[properties + 2] == _FIELDS_THROUGH_CREATION_TIME and raw[end - 9] == _TIMESTAMP
    timestamp_size = 8 if ends_with_timestamp else 0
    if id_end > end - timestamp_size:
        return None  # The message is malformed.
    struct_format = f"{id_start}s{id_end - id_start}x{end - timestamp_size - id_end}s{timestamp_size}x"
    if application:
        if raw[application] != _MAP8:
            return None
        size = raw[application + 1]
        struct_format += f"{application + 2 - end}s{size}x"
        end = application + 2 + size
    if end != body - 3:
        return None
    body_has_four_byte_size = raw[body] >= 0xB0 and raw[body] & 0x10
    return Struct(f"{struct_format}{8 if body_has_four_byte_size else 5}s")
