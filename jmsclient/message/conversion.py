"""JMS value types, property validation and the type conversion table.

`bool`, `int`, `float` and `str` map to Java's boolean, long, double and String. `Byte`, `Short`, `Int` and `Float` behave as
`int` or `float` and select a narrower wire type. Jakarta Messaging 3.1 sections 3.5.1, 3.5.4, 3.8.1.1 and 3.11.3.
"""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Mapping
from decimal import Decimal
from enum import Enum
from typing import Any, ClassVar, Self, TypeAlias, TypeVar
from uuid import UUID

from jmsclient.errors import MessageFormatError

PropertyValue: TypeAlias = bool | int | float | str | None
V = TypeVar("V", bool, int, float, str)

# -- widths -------------------------------------------------------------------------------------------------------------


def _checked_integer(value: int, bits: int, name: str) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise MessageFormatError(f"{name}({value!r}): expected a whole number")
    if not -(1 << bits - 1) <= value < 1 << bits - 1:
        raise MessageFormatError(f"{name}({value}): does not fit in {bits} bits")
    return value


class _NarrowInt(int):
    """The base class of the integer types that are narrower than a Java long. A value out of range raises MessageFormatError."""

    __slots__ = ()
    bits: ClassVar[int]

    def __new__(cls, value: int) -> Self:
        return int.__new__(cls, _checked_integer(value, cls.bits, cls.__name__))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({int(self)})"

    def __str__(self) -> str:
        return str(int(self))


class Byte(_NarrowInt):
    """A Java byte (8 bits). A value out of range raises MessageFormatError."""

    __slots__ = ()
    bits = 8


class Short(_NarrowInt):
    """A Java short (16 bits). A value out of range raises MessageFormatError."""

    __slots__ = ()
    bits = 16


class Int(_NarrowInt):
    """A Java int (32 bits). A plain `int` is a Java long. A value out of range raises MessageFormatError."""

    __slots__ = ()
    bits = 32


_FLOAT = struct.Struct(">f")


class Float(float):
    """A Java float, rounded to 32 bits. A value out of range raises MessageFormatError."""

    __slots__ = ()

    def __new__(cls, value: float) -> Float:
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise MessageFormatError(f"Float({value!r}): expected a number")
        try:
            return float.__new__(cls, _FLOAT.unpack(_FLOAT.pack(value))[0])
        except (OverflowError, struct.error) as error:
            raise MessageFormatError(f"Float({value!r}): does not fit in 32 bits") from error

    def __repr__(self) -> str:
        return f"Float({to_text(self)})"

    def __str__(self) -> str:
        return to_text(self)


WIDTHS: dict[str, type[Byte] | type[Short] | type[Int] | type[Float]] = {
    "byte": Byte,
    "short": Short,
    "int": Int,
    "float": Float,
}
"""The narrow number types by their Java names. JSON cannot distinguish them from `int` and `float`."""
WIDTH_NAMES: Mapping[type, str] = {kind: name for name, kind in WIDTHS.items()}
_JMS_TYPES = frozenset((bool, int, float, str, type(None), *WIDTHS.values()))


# -- validating properties and elements ---------------------------------------------------------------------------------

_JMS_HEADER_NAME = re.compile(
    "JMS(MessageID|Timestamp|CorrelationID|ReplyTo|Destination|DeliveryMode|Redelivered|Type|Expiration|DeliveryTime|Priority)"
)
DELIVERY_COUNT = "JMSXDeliveryCount"
"""The property that holds the delivery count. It is set on delivery, and a sender's value is ignored (IF-11)."""


def checked_scalar(value: object, label: str) -> PropertyValue:
    """Return a value converted to exactly one of the JMS value types. `label` names the value in errors.

    Raises MessageFormatError for an unsupported type or an integer of more than 64 bits.
    """
    kind = type(value)
    if kind not in _JMS_TYPES:
        if isinstance(value, int):  # a subclass of int, such as an IntEnum or another library's integer type
            value = int(value)
        elif isinstance(value, float):
            value = float(value)
        elif isinstance(value, str):
            value = str.__str__(value)
        elif isinstance(value, UUID):
            value = str(value)
        else:
            raise MessageFormatError(f"{label} is a {kind.__name__}: expected bool, int, float, str or None, or a UUID")
    if isinstance(value, int) and not -(1 << 63) <= value < 1 << 63:
        raise MessageFormatError(f"{label} is an integer that does not fit in 64 bits; send it as a string")
    return value  # type: ignore[return-value]  # narrowed by `_JMS_TYPES`


def checked_property(name: object, value: object) -> PropertyValue:
    """Validate a property's name and value, and return the value to send. Raises MessageFormatError."""
    if not isinstance(name, str) or not name or not name.isprintable():
        raise MessageFormatError(f"property name {name!r}: expected a non-empty string of printable characters")
    if name.startswith("JMS") and _JMS_HEADER_NAME.fullmatch(name):
        raise MessageFormatError(f"property name {name!r} is reserved for a JMS header; use the argument of send() for that header")
    if name == DELIVERY_COUNT:
        raise MessageFormatError(f"property name {name!r}: the broker sets it when it delivers the message")
    return checked_scalar(value, f"property {name!r}")


def header_text(value: object) -> str | None:
    """Convert a header's value, such as a UUID, a number or an enum member, to the text that every broker can carry."""
    if isinstance(value, Enum):
        value = value.value
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).decode(errors="backslashreplace")
    return None if value is None else str.__str__(value) if isinstance(value, str) else str(value)


def correlation_text(value: object) -> str | None:
    """Convert a correlation id like `header_text`. Bytes get the form in which a binary AMQP id is received."""
    return f"ID:AMQP_BINARY:{value.hex().upper()}" if isinstance(value, bytes | bytearray | memoryview) else header_text(value)


def checked_properties(properties: Mapping[str, PropertyValue] | None) -> dict[str, PropertyValue] | None:
    """Return a validated copy of the properties, or None if there are none.

    The delivery count is dropped, so that the properties of a received message can be passed to a send unchanged.
    """
    if not properties:
        return None
    if not hasattr(properties, "items"):
        raise MessageFormatError(f"properties=<{type(properties).__name__}>: expected a dict")
    return {name: checked_property(name, value) for name, value in properties.items() if name != DELIVERY_COUNT}


# -- reading a property as another type ---------------------------------------------------------------------------------

_READABLE_AS: Mapping[type, tuple[type, ...]] = {
    bool: (bool, str),
    Byte: (Byte, Short, Int, int, str),
    Short: (Short, Int, int, str),
    Int: (Int, int, str),
    int: (int, str),
    Float: (Float, float, str),
    float: (float, str),
    str: (bool, Byte, Short, Int, int, Float, float, str),
}
"""The types that each property type can be read as (Jakarta Messaging 3.1 section 3.5.4)."""
_INTEGER = re.compile(r"[+-]?[0-9]+")
_JAVA_FLOAT = re.compile(r"\s*([+-]?(?:NaN|Infinity|(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?))[fFdD]?\s*")


def convert(value: PropertyValue, wanted: type[V], where: str = "the value") -> V | None:
    """Convert a value to the type `wanted` by the JMS rules (Jakarta Messaging 3.1 section 3.5.4). None stays None.

    Args:
        value: The value to convert.
        wanted: bool, Byte, Short, Int, int (Java long), Float, float (Java double) or str.
        where: The value's name in error messages.

    Raises:
        MessageFormatError: JMS does not allow the conversion, or a string is not a valid number of that type.
        TypeError: `wanted` is not one of these types.
    """
    if wanted not in _READABLE_AS:
        raise TypeError(f"{where} as {wanted!r}: expected bool, Byte, Short, Int, int, Float, float or str")
    if value is None:
        return None
    actual = type(value)
    if wanted not in _READABLE_AS.get(actual, ()):
        raise MessageFormatError(f"{where} was set as {_java_name(actual)} and cannot be read as {_java_name(wanted)}")
    if actual is wanted:
        return value  # type: ignore[return-value]  # the value already has the requested type
    if actual is str:
        return _from_text(str(value), wanted, where)
    return to_text(value) if wanted is str else wanted(value)


def _from_text(text: str, target_type: type[V], label: str) -> V:
    """Read a value from text as Java's `valueOf` does."""
    if target_type is bool:
        return text.lower() == "true"
    match = (_JAVA_FLOAT if issubclass(target_type, float) else _INTEGER).fullmatch(text)
    try:
        if match is not None and issubclass(target_type, float):
            return target_type(float(match[1]))
        if match is not None and len(text) < 64:
            integer = _checked_integer(int(text), getattr(target_type, "bits", 64), _java_name(target_type))
            return target_type(integer)
    except MessageFormatError as error:
        raise MessageFormatError(f"{label} cannot be read as {_java_name(target_type)}: {error}") from error
    raise MessageFormatError(f"{label} is a string that is not a valid {_java_name(target_type)}")


def to_text(value: bool | int | float | str) -> str:
    """Write a value as Java's `String.valueOf` does."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return _float_to_text(value)
    return str(value)


def _float_to_text(value: float) -> str:
    """Format a float as Java does, with the fewest digits that round-trip. Magnitudes outside 10**-3 to 10**7 get an exponent."""
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "Infinity" if value > 0 else "-Infinity"
    digits, exponent = _shortest_digits(value)
    sign = "-" if math.copysign(1.0, value) < 0 else ""
    if not digits.strip("0"):
        return f"{sign}0.0"
    if -3 <= exponent < 7:
        if exponent < 0:
            return f"{sign}0.{'0' * (-exponent - 1)}{digits}"
        digits = digits.ljust(exponent + 2, "0")
        return f"{sign}{digits[: exponent + 1]}.{digits[exponent + 1 :]}"
    return f"{sign}{digits[0]}.{digits[1:] or '0'}E{exponent}"


def _shortest_digits(value: float) -> tuple[str, int]:
    """Return a float's significant digits without trailing zeros, and the decimal exponent of the first digit."""
    _, digits, exponent = Decimal(_shortest_text(value)).as_tuple()
    if len(digits) == 1:  # Java writes at least two digits, and chooses the two-digit number that is closest to the value.
        _, digits, exponent = Decimal(f"{float(value):.1e}").as_tuple()
    assert isinstance(exponent, int)
    return "".join(map(str, digits)).rstrip("0") or "0", len(digits) - 1 + exponent


def _shortest_text(value: float) -> str:
    if type(value) is Float:
        for precision in range(1, 9):
            text = f"{float(value):.{precision}g}"
            try:
                if _FLOAT.unpack(_FLOAT.pack(float(text)))[0] == value:
                    return text
            except OverflowError:  # rounding exceeded the largest 32-bit float
                pass
        return f"{float(value):.9g}"
    return float.__repr__(value)


def _java_name(kind: type) -> str:
    return {bool: "boolean", int: "long", float: "double", str: "String"}.get(kind) or WIDTH_NAMES.get(kind, kind.__name__)


def plain(value: Any) -> Any:
    """Convert a `Byte`, `Short`, `Int` or `Float` to a plain `int` or `float`. Return other values unchanged."""
    return float(value) if isinstance(value, Float) else int(value) if type(value) in WIDTH_NAMES else value
