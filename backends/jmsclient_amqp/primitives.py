"""Decodes, skips and encodes values of the AMQP 1.0 type system (AMQP 1.0 part 1).

Narrow numeric types that JMS also has decode to `Byte`, `Short`, `Int` and `Float`. Long and double decode to Python's `int` and
`float`. The bytes come from a peer, so every step checks bounds and raises MessageFormatError for invalid data.
"""

from __future__ import annotations

import struct
import uuid
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from jmsclient.errors import MessageFormatError
from jmsclient.message.conversion import Byte, Float, Int, Short
from jmsclient.message.text_codec import decode_utf8

MAX_EMPTY_ELEMENTS = 4096
"""The limit on zero-width array elements in one value. They take no bytes, so a large count could exhaust memory."""
MAX_KEY_COLLISIONS = 64
"""The limit on map keys whose hash repeats that of an earlier key. Inserting such keys takes quadratic time."""
_MAX_DEPTH = 64


class Symbol(str):
    """An AMQP symbol, which is an ASCII string."""

    __slots__ = ()


class Timestamp(int):
    """An AMQP timestamp, in milliseconds since 1970."""

    __slots__ = ()


class Unsigned(int):
    """An unsigned long."""

    __slots__ = ()


class Described(NamedTuple):
    """An AMQP described value: a descriptor and the value that it describes."""

    descriptor: Any
    value: Any


class Opaque(NamedTuple):
    """An undecoded value of a type that has no Python equivalent here, such as an AMQP decimal."""

    constructor: int
    data: bytes


def truncation_error(offset: int) -> MessageFormatError:
    """Return the error for data that ends in the middle of a value."""
    return MessageFormatError(f"AMQP data ends in the middle of a value at byte {offset}")


# -- skipping -----------------------------------------------------------------------------------------------------------

_WIDTHS = {0x4: 1, 0x5: 2, 0x6: 3, 0x7: 5, 0x8: 9, 0x9: 17}
_u32 = struct.Struct(">I").unpack_from


def skip(raw: bytes | memoryview, offset: int) -> int:
    """Return the offset after the value at `offset`. The caller must check that the result is within the data.

    Raises MessageFormatError or IndexError if the value is invalid.
    """
    return _skip(raw, offset, 0)


def _skip(raw: bytes | memoryview, offset: int, depth: int) -> int:
    code = raw[offset]
    if code == 0:  # a described value: skip the descriptor, then the value
        if depth > _MAX_DEPTH:
            raise MessageFormatError("AMQP data is nested too deeply")
        return _skip(raw, _skip(raw, offset + 1, depth + 1), depth + 1)
    subcategory = code >> 4
    if subcategory in (0xA, 0xC, 0xE):
        return offset + 2 + raw[offset + 1]
    if subcategory in (0xB, 0xD, 0xF):
        return offset + 5 + int.from_bytes(raw[offset + 1 : offset + 5], "big")
    width = _WIDTHS.get(subcategory)
    if width is None:
        raise MessageFormatError(f"byte {offset}: 0x{code:02x} is not an AMQP type")
    return offset + width


# -- reading ------------------------------------------------------------------------------------------------------------


def _unchecked_constructor(kind: type[int]) -> Callable[[Any], int]:
    """Return a constructor for `kind` that skips the range check, because the encoded width already limits the value."""
    return lambda value: int.__new__(kind, value)


_ZERO_WIDTH_VALUES: dict[int, Any] = {0x40: None, 0x41: True, 0x42: False, 0x43: 0, 0x44: Unsigned(0)}
_FIXED_WIDTH_READERS: dict[int, tuple[struct.Struct, Callable[[Any], Any] | None]] = {
    0x50: (struct.Struct(">B"), None),
    0x51: (struct.Struct(">b"), _unchecked_constructor(Byte)),
    0x52: (struct.Struct(">B"), None),
    0x53: (struct.Struct(">B"), Unsigned),
    0x54: (struct.Struct(">b"), _unchecked_constructor(Int)),
    0x55: (struct.Struct(">b"), None),
    0x56: (struct.Struct(">?"), None),
    0x60: (struct.Struct(">H"), None),
    0x61: (struct.Struct(">h"), _unchecked_constructor(Short)),
    0x70: (struct.Struct(">I"), None),
    0x71: (struct.Struct(">i"), _unchecked_constructor(Int)),
    0x72: (struct.Struct(">f"), lambda value: float.__new__(Float, value)),
    0x73: (struct.Struct(">4s"), lambda data: data.decode("utf-32-be")),
    0x74: (struct.Struct(">4s"), lambda data: Opaque(0x74, data)),
    0x80: (struct.Struct(">Q"), Unsigned),
    0x81: (struct.Struct(">q"), None),
    0x82: (struct.Struct(">d"), None),
    0x83: (struct.Struct(">q"), Timestamp),
    0x84: (struct.Struct(">8s"), lambda data: Opaque(0x84, data)),
    0x94: (struct.Struct(">16s"), lambda data: Opaque(0x94, data)),
    0x98: (struct.Struct(">16s"), lambda data: uuid.UUID(bytes=data)),
}


class ElementBudget:
    """Counts the zero-width array elements that have been decoded."""

    _spent = 0

    def spend(self, count: int) -> None:
        """Add `count` elements. Raises MessageFormatError beyond the limit."""
        self._spent += count
        if self._spent > MAX_EMPTY_ELEMENTS:
            raise MessageFormatError(f"AMQP data has more than {MAX_EMPTY_ELEMENTS} zero-width array elements; send them as a list")


def read(raw: bytes, offset: int = 0, budget: ElementBudget | None = None) -> tuple[Any, int]:
    """Decode the value at `offset`, and return it with the offset after it. Raises MessageFormatError if it is invalid.

    If the peer controls how often a loop calls this function, pass the same `budget` to every call.
    """
    try:
        return _read(raw, offset, 0, budget or ElementBudget())
    except (IndexError, struct.error) as error:
        raise truncation_error(offset) from error
    except (ValueError, OverflowError, TypeError) as error:  # invalid UTF-8, an invalid character, or an unhashable map key
        if isinstance(error, MessageFormatError):
            raise
        raise MessageFormatError(f"byte {offset}: {error}") from error


def _read(raw: bytes, offset: int, depth: int, budget: ElementBudget) -> tuple[Any, int]:
    code = raw[offset]
    if code == 0:
        if depth > _MAX_DEPTH:
            raise MessageFormatError("AMQP data is nested too deeply")
        descriptor, offset = _read(raw, offset + 1, depth + 1, budget)
        value, offset = _read(raw, offset, depth + 1, budget)
        return Described(descriptor, value), offset
    return _read_as(code, raw, offset + 1, depth, budget)


def _read_as(code: int, raw: bytes, offset: int, depth: int, budget: ElementBudget) -> tuple[Any, int]:
    """Decode a value whose constructor is `code` and whose data starts at `offset`."""
    fixed = _FIXED_WIDTH_READERS.get(code)
    if fixed is not None:
        reader, convert = fixed
        value = reader.unpack_from(raw, offset)[0]
        return (value if convert is None else convert(value)), offset + reader.size
    if code in _ZERO_WIDTH_VALUES:
        return _ZERO_WIDTH_VALUES[code], offset
    if code == 0x45:
        return [], offset
    subcategory = code >> 4
    if subcategory == 0xA:
        start, size = offset + 1, raw[offset]
    elif subcategory in (0xB, 0xD, 0xF):
        start, size = offset + 4, _u32(raw, offset)[0]
    elif subcategory in (0xC, 0xE):
        start, size = offset + 1, raw[offset]
    else:
        raise MessageFormatError(f"byte {offset - 1}: 0x{code:02x} is not an AMQP type")
    end = start + size
    if end > len(raw):
        raise truncation_error(offset)
    if subcategory in (0xA, 0xB):
        return _read_variable(code & 0xF, raw[start:end]), end
    if depth > _MAX_DEPTH:
        raise MessageFormatError("AMQP data is nested too deeply")
    return _read_compound(code, raw, start, end, depth + 1, budget), end


def _read_variable(kind: int, data: bytes) -> Any:
    if kind == 0x0:
        return data
    if kind == 0x1:
        return decode_utf8(data)
    if kind == 0x3:
        return Symbol(data.decode("ascii"))
    raise MessageFormatError(f"0x.{kind:x} is not an AMQP type of variable width")


def _read_compound(code: int, raw: bytes, start: int, end: int, depth: int, budget: ElementBudget) -> Any:
    wide = code >= 0xD0 and code != 0xE0
    count = _u32(raw, start)[0] if wide else raw[start]
    offset = start + (4 if wide else 1)
    if code in (0xE0, 0xF0):
        values, offset = _read_array(raw, offset, count, depth, budget)
    else:
        values = []
        if count > end - offset:
            raise MessageFormatError(f"byte {start}: {count} elements in {end - offset} bytes")
        for _ in range(count):
            # Most header fields are nulls or short strings. Decoding them inline takes a third of the time.
            constructor = raw[offset]
            if constructor == 0x40:
                value, offset = None, offset + 1
            elif constructor == 0xA1 and (stop := offset + 2 + raw[offset + 1]) <= end:
                try:
                    value, offset = raw[offset + 2 : stop].decode(), stop
                except UnicodeDecodeError:  # possibly Java's modified UTF-8
                    value, offset = _read(raw, offset, depth, budget)
            else:
                value, offset = _read(raw, offset, depth, budget)
            values.append(value)
    if offset != end:
        raise MessageFormatError(f"byte {start}: the elements do not match the declared size")
    if code in (0xC0, 0xD0, 0xE0, 0xF0):
        return values
    if code in (0xC1, 0xD1):
        if count % 2:
            raise MessageFormatError(f"byte {start}: a map with a key that has no value")
        keys = values[::2]
        if len(keys) > MAX_KEY_COLLISIONS and len(keys) - len(set(map(hash, keys))) > MAX_KEY_COLLISIONS:
            raise MessageFormatError(f"byte {start}: a map with more than {MAX_KEY_COLLISIONS} duplicate or colliding keys")
        return dict(zip(keys, values[1::2], strict=True))
    raise MessageFormatError(f"byte {start}: 0x{code:02x} is not an AMQP type")


def _read_array(raw: bytes, offset: int, count: int, depth: int, budget: ElementBudget) -> tuple[list[Any], int]:
    """Decode the elements of an array, which share one constructor. A descriptor on that constructor is dropped."""
    code = raw[offset]
    offset += 1
    if code == 0:
        _, offset = _read(raw, offset, depth, budget)
        code = raw[offset]
        offset += 1
    if 0x40 <= code <= 0x45:
        budget.spend(count)
    elif count > len(raw) - offset:
        raise MessageFormatError(f"an array of {count} elements in {len(raw) - offset} bytes")
    values = []
    for _ in range(count):
        value, offset = _read_as(code, raw, offset, depth, budget)
        values.append(value)
    return values, offset


# -- writing ------------------------------------------------------------------------------------------------------------

_pack_long = struct.Struct(">Bq").pack
_pack_double = struct.Struct(">Bd").pack
_pack_size = struct.Struct(">BI").pack
_pack_sizes = struct.Struct(">BII").pack
NULL = b"\x40"


def text(value: str) -> bytes:
    """Encode a string. Raises MessageFormatError if it contains lone surrogates."""
    try:
        data = value.encode("utf-8")
    except UnicodeEncodeError as error:
        raise MessageFormatError(f"a string with lone surrogates cannot be sent over AMQP: {error.reason}") from None
    return bytes((0xA1, len(data))) + data if len(data) < 256 else _pack_size(0xB1, len(data)) + data


def binary(value: bytes) -> bytes:
    return bytes((0xA0, len(value))) + value if len(value) < 256 else _pack_size(0xB0, len(value)) + value


def symbol(value: str) -> bytes:
    data = value.encode("ascii")
    return bytes((0xA3, len(data))) + data if len(data) < 256 else _pack_size(0xB3, len(data)) + data


def long(value: int) -> bytes:
    """Encode a signed long. Raises MessageFormatError if the value does not fit in 64 bits."""
    if -128 <= value <= 127:
        return bytes((0x55, value & 0xFF))
    if not -(1 << 63) <= value < 1 << 63:
        raise MessageFormatError(f"{value} does not fit into the 64 bits of an AMQP long")
    return _pack_long(0x81, value)


def uint(value: int) -> bytes:
    if value < 256:
        return b"\x43" if value == 0 else bytes((0x52, value))
    return _pack_size(0x70, value)


def ulong(value: int) -> bytes:
    if value < 256:
        return b"\x44" if value == 0 else bytes((0x53, value))
    return b"\x80" + value.to_bytes(8, "big")


def timestamp(milliseconds: int) -> bytes:
    return _pack_long(0x83, milliseconds)


_NARROW_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    Byte: lambda value: struct.pack(">Bb", 0x51, value),
    Short: lambda value: struct.pack(">Bh", 0x61, value),
    Int: lambda value: struct.pack(">Bi", 0x71, value),
    Float: lambda value: struct.pack(">Bf", 0x72, value),
}


def encode_simple(value: Any) -> bytes:
    """Encode a value that JMS allows in a property, map or stream. Raises MessageFormatError for any other value.

    Python's `int` and `float` become long and double. `Byte`, `Short`, `Int` and `Float` keep their width.
    """
    if value is None:
        return NULL
    if value is True:
        return b"\x41"
    if value is False:
        return b"\x42"
    if isinstance(value, str):
        return text(value)
    narrow = _NARROW_ENCODERS.get(type(value))
    if narrow is not None:
        return narrow(value)
    if isinstance(value, int):
        return long(value)
    if isinstance(value, float):
        return _pack_double(0x82, value)
    if isinstance(value, bytes | bytearray | memoryview):
        return binary(bytes(value))
    raise MessageFormatError(f"a {type(value).__name__} cannot be encoded as an AMQP type")


def encode_list(parts: Sequence[bytes]) -> bytes:
    """Encode a list from its encoded elements."""
    return _encode_compound(0xC0, 0xD0, parts) if parts else b"\x45"


def encode_map(parts: Sequence[bytes]) -> bytes:
    """Encode a map from its encoded keys and values, which alternate in `parts`."""
    return _encode_compound(0xC1, 0xD1, parts)


def _encode_compound(short: int, wide: int, parts: Sequence[bytes]) -> bytes:
    data = b"".join(parts)
    if len(data) < 255 and len(parts) < 256:
        return bytes((short, len(data) + 1, len(parts))) + data
    return _pack_sizes(wide, len(data) + 4, len(parts)) + data


def symbols(values: Sequence[str]) -> bytes:
    """Encode an array of symbols. Each may have up to 255 characters."""
    data = b"\xa3" + b"".join(bytes((len(value),)) + value.encode("ascii") for value in values)
    return _pack_sizes(0xF0, len(data) + 4, len(values)) + data


def described(code: int, value: bytes) -> bytes:
    """Prefix an encoded value with a numeric descriptor."""
    return b"\x00" + ulong(code) + value
