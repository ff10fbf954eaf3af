"""Re-exports `jmsclient.message.conversion` under the import path that earlier releases used."""

from jmsclient.message.conversion import (
    DELIVERY_COUNT,
    WIDTH_NAMES,
    WIDTHS,
    Byte,
    Float,
    Int,
    PropertyValue,
    Short,
    V,
    checked_properties,
    checked_property,
    checked_scalar,
    convert,
    plain,
    to_text,
)

__all__ = [
    "Byte",
    "DELIVERY_COUNT",
    "Float",
    "Int",
    "PropertyValue",
    "Short",
    "V",
    "WIDTHS",
    "WIDTH_NAMES",
    "checked_properties",
    "checked_property",
    "checked_scalar",
    "convert",
    "plain",
    "to_text",
]
