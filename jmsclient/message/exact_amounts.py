"""Keeps the digits of a JSON number on their way to a `Decimal` field, where a parser would pass the number through a float."""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from functools import cache
from typing import Any

from jmsclient.message.annotations import nested_types
from jmsclient.message.json_text import parse_json, to_json

_LONG_NUMBER = re.compile(r"[0-9][0-9.]{15}|[0-9][eE][-+]?[0-9]{3}")
"""Matches at least every number that a float changes. A float keeps 15 digits, up to an exponent of 307."""
_MAX_DECIMAL_LENGTH = 400
"""pydantic takes quadratic time to check whether a Decimal is whole, so a longer number stays a `JsonNumber`."""


class JsonNumber(float):
    """A float that keeps its original JSON text. pydantic makes a Decimal from a float's `str`, so it gets all the digits."""

    def __init__(self, digits: str) -> None:
        self.digits = digits

    def __str__(self) -> str:
        return self.digits


def exact_float(digits: str) -> float:
    """Parse a JSON number as a plain float if that keeps its value, and otherwise as a `JsonNumber`."""
    value = float(digits)
    try:
        return value if Decimal(repr(value)) == Decimal(digits) else JsonNumber(digits)
    except ArithmeticError:  # the exponent is too large even for a Decimal
        return value


def parse_if_rounded(body: str | bytes) -> Any:
    """Return a JSON text's exact values for pydantic, or None if it is invalid or a float changes none of its numbers."""
    if not _LONG_NUMBER.search(body if isinstance(body, str) else body.decode("latin-1").replace("\0", "")):
        return None
    is_rounded = False

    def parse_number(digits: str) -> float | Decimal:
        nonlocal is_rounded
        if not isinstance(value := exact_float(digits), JsonNumber):
            return value
        is_rounded = True
        looks_whole = bool(value) and value.is_integer()  # so `int | Decimal` would take it as an int
        return Decimal(digits) if looks_whole and len(digits) <= _MAX_DECIMAL_LENGTH else value

    try:
        values = parse_json(body, parse_number)
    except ValueError:
        return None
    return values if is_rounded else None


def decimal_check(hint: Any) -> Callable[[], bool]:
    """Return a function that tells whether a type has a `Decimal`. It looks on first use, when the type's names are defined."""
    return cache(lambda: any(part is Decimal for part in nested_types(hint)))


def exact_json(value: Any) -> str:
    """Write parsed JSON again, with the original text of each `JsonNumber`."""
    if isinstance(value, JsonNumber):
        return value.digits
    if type(value) is list:
        return f"[{','.join(map(exact_json, value))}]"
    if type(value) is dict and all(isinstance(key, str) for key in value):
        return "{" + ",".join(f"{to_json(key)}:{exact_json(element)}" for key, element in value.items()) + "}"
    return to_json(value)
