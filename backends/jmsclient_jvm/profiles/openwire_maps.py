"""Reads the bytes in which OpenWire carries a message's properties, and the entries of a MapMessage.

Classic's client writes their texts in Java's modified UTF-8, but reads values, and in recent versions names, as standard UTF-8.
That turns NUL and every character beyond U+FFFF into U+FFFD. The values here have the form of `java/ValueEncoder.java`.
"""

from __future__ import annotations

import struct
from base64 import b64encode
from io import BytesIO
from typing import Any, Final

_NULL, _BOOLEAN, _BYTE, _CHAR, _SHORT, _INT, _LONG, _DOUBLE, _FLOAT, _STRING, _BYTES, _MAP, _LIST, _BIG_STRING = range(14)
_PLAIN_FORMATS: Final = {_BOOLEAN: ">?", _LONG: ">q"}
_TAGGED_FORMATS: Final = {
    _BYTE: ("Byte", ">b"),
    _SHORT: ("Short", ">h"),
    _INT: ("Integer", ">i"),
    _FLOAT: ("Float", ">f"),
    _DOUBLE: ("Double", ">d"),
}
_LENGTH_FORMATS: Final = {_STRING: ">H", _BIG_STRING: ">i"}


def read_map(data: bytes) -> dict[str, Any] | None:
    """Return the entries of a marshalled map, or None if the bytes are not one."""
    try:
        return _map(BytesIO(data))
    except (struct.error, ValueError, RecursionError):
        return None


def _map(stream: BytesIO) -> dict[str, Any]:
    return {_text(stream, ">H"): _value(stream) for _ in range(_number(stream, ">i"))}


def _value(stream: BytesIO) -> Any:
    kind = _number(stream, ">B")
    if kind == _NULL:
        return None
    if kind in _LENGTH_FORMATS:
        return _text(stream, _LENGTH_FORMATS[kind])
    if kind in _PLAIN_FORMATS:
        return _number(stream, _PLAIN_FORMATS[kind])
    if kind in _TAGGED_FORMATS:
        tag, layout = _TAGGED_FORMATS[kind]
        return [tag, str(_number(stream, layout))]
    if kind == _CHAR:
        return ["Character", chr(_number(stream, ">H"))]
    if kind == _BYTES:
        return ["bytes", b64encode(_sized_bytes(stream, ">i")).decode()]
    if kind == _MAP:
        return ["Map", _map(stream)]
    if kind == _LIST:
        return ["List", [_value(stream) for _ in range(_number(stream, ">i"))]]
    raise ValueError(f"OpenWire has no type {kind}")


def _number(stream: BytesIO, layout: str) -> Any:
    return struct.unpack(layout, stream.read(struct.calcsize(layout)))[0]


def _sized_bytes(stream: BytesIO, length_layout: str) -> bytes:
    length = _number(stream, length_layout)
    if len(data := stream.read(length)) != length:
        raise ValueError("the map ends within a value")
    return data


def _text(stream: BytesIO, length_layout: str) -> str:
    """Read standard or modified UTF-8. The latter has two bytes for NUL, and encodes each half of a surrogate pair by itself."""
    data = _sized_bytes(stream, length_layout).replace(b"\xc0\x80", b"\0")
    try:
        halves = data.decode(errors="surrogatepass")
    except UnicodeError:
        return data.decode(errors="replace")
    return halves.encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass")
