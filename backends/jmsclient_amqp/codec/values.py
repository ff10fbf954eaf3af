"""Converts AMQP values to JMS property and body values.

Also splits lists and maps into their encoded entries, so that the valid entries can be read even if another entry is invalid.
"""

from __future__ import annotations

import json
import uuid
from typing import Any

from jmsclient.errors import MessageFormatError
from jmsclient.message import PropertyValue
from jmsclient_amqp.primitives import Described, ElementBudget, Opaque, Symbol, Timestamp, Unsigned, read, skip, truncation_error

_LISTS, _MAPS = (0xC0, 0xD0), (0xC1, 0xD1)
_TEXT_OFFSETS = {0xA1: 2, 0xA3: 2, 0xB1: 5, 0xB3: 5}


def as_property(value: Any) -> PropertyValue:
    """Convert an AMQP value to a JMS property value.

    Symbols, UUIDs and characters become text. Timestamps become milliseconds. Bytes and decimals become hexadecimal text, and lists
    and maps become JSON text. A described value loses its descriptor.
    """
    if value is None or isinstance(value, bool | float):
        return value
    if isinstance(value, int):
        return int(value) if isinstance(value, Unsigned | Timestamp) else value
    if isinstance(value, str):
        return str(value) if isinstance(value, Symbol) else value
    if isinstance(value, uuid.UUID):
        return str(value)
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Opaque):
        return value.data.hex()
    if isinstance(value, Described):
        return as_property(value.value)
    return json.dumps(as_annotation(value), ensure_ascii=False, separators=(",", ":"), default=bytes.hex)


def as_element(value: Any) -> Any:
    """Convert a value in a message body as `as_property` does, but keep bytes, lists and maps.

    Raises MessageFormatError if two keys of a map convert to the same string.
    """
    kind = type(value)
    if kind is str or kind is int or kind is bytes:
        return value
    if kind is list:
        return [as_element(item) for item in value]
    if kind is dict:
        converted = {key if type(key) is str else str(as_property(key)): as_element(item) for key, item in value.items()}
        if len(converted) < len(value):
            raise MessageFormatError('a map has keys that differ only in type, such as 1 and "1"; send text keys')
        return converted
    return as_element(value.value) if kind is Described else as_property(value)


def as_annotation(value: Any) -> Any:
    """Convert an annotation value with `as_element`, or return None if that fails."""
    try:
        return as_element(value)
    except MessageFormatError:
        return None


def split_list(raw: bytes, offset: int) -> list[bytes]:
    """Return the encoded elements of the list at `offset`, or an empty list if `offset` is 0. Raises MessageFormatError."""
    return _split(raw, offset, _LISTS) if offset and raw[offset] != 0x45 else []


def split_map(raw: bytes, offset: int) -> dict[str, tuple[bytes, bytes]]:
    """Return the encoded (key, value) pairs of the map at `offset`, indexed by the decoded key.

    The result is empty if `offset` is 0. Raises MessageFormatError.
    """
    parts = _split(raw, offset, _MAPS) if offset and raw[offset] != 0x40 else []
    if len(parts) % 2:
        raise MessageFormatError(f"byte {offset}: a map with a key that has no value")
    keys = parts[::2]
    return dict(zip(map(str, read_each(keys)), zip(keys, parts[1::2], strict=True), strict=True))


def read_each(parts: list[bytes]) -> list[Any]:
    """Decode each value. Invalid text gets replacement characters, and any other invalid value becomes None."""
    values = []
    budget = ElementBudget()
    for part in parts:
        try:
            values.append(read(part, 0, budget)[0])
        except MessageFormatError:
            offset = _TEXT_OFFSETS.get(part[0])
            values.append(None if offset is None else part[offset:].decode("utf-8", "replace"))
    return values


def _split(raw: bytes, offset: int, codes: tuple[int, int]) -> list[bytes]:
    if raw[offset] not in codes:
        raise MessageFormatError(f"byte {offset}: a section of the message has the wrong type")
    width = 1 if raw[offset] == codes[0] else 4
    start = offset + 1 + 2 * width
    parts = []
    count = int.from_bytes(raw[start - width : start])
    try:
        end = skip(raw, offset)
        while start < end:
            next_start = skip(raw, start)
            parts.append(raw[start:next_start])
            start = next_start
    except IndexError as error:
        raise truncation_error(offset) from error
    if start != end or len(parts) != count:
        raise MessageFormatError(f"byte {offset}: the elements of a section do not match its size")
    return parts
