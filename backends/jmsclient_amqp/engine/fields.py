"""The field types of performatives and termini, each with a reader and a writer (AMQP 1.0 sections 1.6 and 2.8).

The types SYMBOLS, MAP and ANY write a `bytes` value unchanged. Callers can therefore encode filters, node properties and outcomes
once and reuse them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.primitives import (
    NULL,
    Described,
    Symbol,
    Timestamp,
    Unsigned,
    binary,
    described,
    encode_list,
    encode_map,
    encode_simple,
    symbol,
    symbols,
    text,
    timestamp,
    uint,
    ulong,
)

ERROR_CODE: Final = 0x1D


class FieldType(NamedTuple):
    """The type of a field. `read` validates and converts a decoded value, and raises TypeError if its type is wrong."""

    name: str
    read: Callable[[Any], Any]
    write: Callable[[Any], bytes]


def encode(value: Any) -> bytes:
    """Encode a value of any type that `primitives.read` returns. Raises MessageFormatError."""
    if isinstance(value, Described):
        return b"\x00" + encode(value.descriptor) + encode(value.value)
    if isinstance(value, Symbol):
        return symbol(value)
    if isinstance(value, Timestamp):
        return timestamp(value)
    if isinstance(value, Unsigned):
        return ulong(value)
    if isinstance(value, list | tuple):
        if value and all(isinstance(item, Symbol) for item in value):
            return symbols(value)
        return encode_list([encode(item) for item in value])
    if isinstance(value, dict):
        return encode_map([encode(part) for pair in value.items() for part in pair])
    return encode_simple(value)


def _unsigned_reader(bits: int) -> Callable[[Any], int]:
    def read(value: Any) -> int:
        if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value < 1 << bits:
            raise TypeError(f"{value!r} is not a {bits}-bit number")
        return int(value)

    return read


def _type_checker(kind: type) -> Callable[[Any], Any]:
    def read(value: Any) -> Any:
        if not isinstance(value, kind):
            raise TypeError(f"{value!r} is not of type {kind.__name__}")
        return value

    return read


def _read_symbols(value: Any) -> tuple[str, ...]:
    """Convert a single symbol or an array of symbols to a tuple of strings."""
    items = value if isinstance(value, list) else [value]
    if not all(isinstance(item, str) for item in items):
        raise TypeError(f"{value!r} is not a list of symbols")
    return tuple(str(item) for item in items)


def _read_error(value: Any) -> Condition:
    fields = value.value if isinstance(value, Described) else None
    if not isinstance(fields, list) or not fields or not isinstance(fields[0], str):
        raise TypeError(f"{value!r} is not an AMQP error")
    info = {str(key): item for key, item in fields[2].items()} if len(fields) > 2 and isinstance(fields[2], dict) else None
    return Condition(str(fields[0]), str(fields[1]) if len(fields) > 1 and fields[1] is not None else "", info or None)


def write_error(condition: Condition | None) -> bytes:
    """Encode a condition as an AMQP error, or as null if it is None."""
    if condition is None:
        return NULL
    info = [encode({Symbol(key): value for key, value in condition.info.items()})] if condition.info else []
    return described(ERROR_CODE, encode_list([symbol(condition.name), text(condition.description), *info]))


def parse_condition(value: Any) -> Condition | None:
    """Convert a decoded AMQP error to a Condition. Return None for any other value."""
    try:
        return None if value is None else _read_error(value)
    except TypeError:
        return None


def _unless_encoded(write: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    return lambda value: value if isinstance(value, bytes) else write(value)


def _write_boolean(value: bool) -> bytes:
    return b"\x41" if value else b"\x42"


BOOLEAN: Final = FieldType("boolean", _type_checker(bool), _write_boolean)
UBYTE: Final = FieldType("ubyte", _unsigned_reader(8), lambda value: bytes((0x50, value)))
USHORT: Final = FieldType("ushort", _unsigned_reader(16), lambda value: b"\x60" + value.to_bytes(2, "big"))
UINT: Final = FieldType("uint", _unsigned_reader(32), uint)
ULONG: Final = FieldType("ulong", _unsigned_reader(64), ulong)
STRING: Final = FieldType("string", _type_checker(str), text)
SYMBOL: Final = FieldType("symbol", _type_checker(str), symbol)
SYMBOLS: Final = FieldType("symbols", _read_symbols, _unless_encoded(symbols))
BINARY: Final = FieldType("binary", _type_checker(bytes), binary)
MAP: Final = FieldType("map", _type_checker(dict), _unless_encoded(encode))
ERROR: Final = FieldType("error", _read_error, write_error)
ANY: Final = FieldType("any", lambda value: value, _unless_encoded(encode))
