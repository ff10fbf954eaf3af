"""Converts the parameter values of connection URLs and destination URIs, so that all accept the same spellings.

The calling module chooses each parameter's name, default and range.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import TypeVar

from jmsclient.errors import ConfigurationError

T = TypeVar("T")
D = TypeVar("D")

_BOOLEANS = dict.fromkeys(("yes", "true", "1"), True) | dict.fromkeys(("no", "false", "0"), False)


def parse_boolean(text: str) -> bool | None:
    """Return the boolean that `text` spells, or None."""
    return _BOOLEANS.get(text.strip().lower())


def parse_number(text: str) -> float | None:
    """Return the number that `text` spells, or None."""
    with suppress(ValueError):
        return float(text)
    return None


def parse_integer(text: str) -> int | None:
    """Return the whole number that `text` spells, such as `1000` or `1e3`, or None."""
    with suppress(ValueError):
        return int(text)  # Try `int` first, because parsing as a float would round large numbers.
    number = parse_number(text)
    return int(number) if number is not None and number.is_integer() else None


def parse_keyword(text: str, keywords: Iterable[str]) -> str | None:
    """Return the keyword that matches `text`, ignoring case, or None. A keyword such as `no` also matches `false` and `0`."""
    word = text.strip().lower()
    boolean = parse_boolean(text)
    return next((key for key in keywords if key.lower() == word or (boolean is not None and parse_boolean(key) is boolean)), None)


class UrlParameters:
    """Typed access to the decoded parameters of one URL.

    Each method returns `default` for a missing parameter and raises ConfigurationError for an invalid one. The error quotes the
    value unless `hide_values` is set, which is for URLs in which any value may be part of a secret.
    """

    def __init__(self, values: Mapping[str, str], *, hide_values: bool = False) -> None:
        self._values = values
        self._hide_values = hide_values

    def boolean(self, name: str, *, default: bool) -> bool:
        return self._convert(name, default, parse_boolean, "yes or no")

    def number(self, name: str, default: D, expected: str = "a number", valid: Callable[[float], bool] | None = None) -> float | D:
        """Return a number for which `valid` holds. `expected` describes such numbers in the error."""
        return self._convert(name, default, parse_number, expected, valid)

    def integer(
        self, name: str, default: D, expected: str = "a whole number", valid: Callable[[int], bool] | None = None
    ) -> int | D:
        """Return a whole number for which `valid` holds. `expected` describes such numbers in the error."""
        return self._convert(name, default, parse_integer, expected, valid)

    def choice(self, name: str, default: D, choices: Mapping[str, T], expected: str | None = None) -> T | D:
        """Return the value that `choices` has for the parameter's keyword. By default, the error lists the keywords."""
        *others, last = choices
        expected = expected or f"{', '.join(others)} or {last}"
        keyword = self._convert(name, None, lambda text: parse_keyword(text, choices), expected)
        return default if keyword is None else choices[keyword]

    def _convert(
        self, name: str, default: D, parse: Callable[[str], T | None], expected: str, valid: Callable[[T], bool] | None = None
    ) -> T | D:
        text = self._values.get(name)
        if text is None:
            return default
        value = parse(text)
        if value is None or (valid is not None and not valid(value)):
            subject = f"URL parameter {name}" if self._hide_values else f"{name}={text!r}"
            raise ConfigurationError(f"{subject}: expected {expected}")
        return value
