"""Reuses the parsed layout of one message for later messages of the same shape. This is the hot path of receiving.

One sender's messages differ in id, timestamp, property values and body, none of which determines section offsets, header or
expiry. The bytes that do are compared, in one call, with those of an earlier message of the same length.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from jmsclient_amqp.codec.header import Header, HeaderCache, absolute_expiry
from jmsclient_amqp.codec.sections import Sections
from jmsclient_amqp.primitives import skip

_MAX_LAYOUTS: Final = 256
_LEARN_INTERVAL: Final = 16
"""Messages that are looked into before the next is learned: where each looks different, learning would cost more than it spares."""
_FIELDS_THROUGH_CREATION_TIME: Final = 10
"""So many fields have properties that end with the time of sending."""


class MessageLayout(NamedTuple):
    """What decides a message's fate on its arrival. `dies`: its absolute expiry, in seconds since 1970, where that counts."""

    sections: Sections
    header: Header
    absolute_expiry: float | None

    def expires_at(self, now: float) -> float | None:
        """When it expires if it arrives now, in seconds since 1970; None: never.

        Its time to live decides, counted from its arrival: the broker has just said that the message lives, and its sender's clock
        may be wrong. So the absolute time counts only where there is no time to live (RA-11)."""
        return now + self.header.ttl / 1000 if self.header.ttl else self.absolute_expiry


class LayoutCache:
    """Looks into messages. One a connection, used by its I/O thread only."""

    def __init__(self) -> None:
        self._headers = HeaderCache()
        self._layouts: dict[int, tuple[Struct, tuple[bytes, ...], MessageLayout]] = {}  # by the length of the message
        self._misses_to_skip = 0

    def find(self, raw: bytes) -> MessageLayout:
        """Raises MessageFormatError where the bytes are no message."""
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
        """Keep what decided, where the message has the usual form: an id that is text, sizes of one byte up to the body, and one
        section of a body at the end."""
        _, _, properties, application, body, _, _ = layout.sections
        if layout.absolute_expiry is not None:
            return  # each has another
        if not properties or not body or raw[properties] != 0xC0 or raw[properties + 3] != 0xA1 or skip(raw, body) != len(raw):
            return
        id_start = properties + 5
        id_end = id_start + raw[properties + 4]
        end = properties + 2 + raw[properties + 1]
        timestamp_size = 8 if raw[properties + 2] == _FIELDS_THROUGH_CREATION_TIME and raw[end - 9] == 0x83 else 0
        if id_end > end - timestamp_size:
            return  # whoever reads it will be told
        struct_format = f"{id_start}s{id_end - id_start}x{end - timestamp_size - id_end}s{timestamp_size}x"
        if application:
            if raw[application] != 0xC1:
                return
            size = raw[application + 1]
            struct_format += f"{application + 2 - end}s{size}x"
            end = application + 2 + size
        if end != body - 3:
            return
        unpacker = Struct(f"{struct_format}{8 if raw[body] >= 0xB0 and raw[body] & 0x10 else 5}s")
        if unpacker.size <= len(raw):
            if len(self._layouts) >= _MAX_LAYOUTS:
                self._layouts.clear()
            self._layouts[len(raw)] = unpacker, unpacker.unpack_from(raw), layout
