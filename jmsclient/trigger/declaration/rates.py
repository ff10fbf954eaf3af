"""Parses a trigger's `rate_limit`."""

from __future__ import annotations

import re
from typing import NamedTuple

from jmsclient.errors import ConfigurationError

_SECONDS_PER_UNIT = {"s": 1, "sec": 1, "second": 1, "m": 60, "min": 60, "minute": 60, "h": 3600, "hour": 3600}
_NUMBER = r"\d{1,12}(?:\.\d{1,12})?"
_RATE = re.compile(rf"\s*({_NUMBER})\s*/\s*({_NUMBER})?\s*({'|'.join(_SECONDS_PER_UNIT)})\s*")


class Rate(NamedTuple):
    """A number of messages per period."""

    messages: float
    seconds: float


def parse_rate(text: object) -> Rate:
    """Parse a rate such as "10/s" or "5/30s". Raises ConfigurationError."""
    if isinstance(text, str) and (match := _RATE.fullmatch(text)):
        rate = Rate(float(match[1]), float(match[2] or 1) * _SECONDS_PER_UNIT[match[3]])
        if all(rate):
            return rate
    raise ConfigurationError(f"rate_limit={text!r}: expected a positive rate such as '10/s', '100/m', '1000/h' or '5/30s'")
