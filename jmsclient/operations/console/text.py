"""Formats numbers, names and untrusted text for the console."""

from __future__ import annotations

import json
from typing import Any

from jmsclient.destination import with_display_names
from jmsclient.errors import printable

Json = dict[str, Any]
MAX_VALUE_LENGTH = 2000


def pluralize(count: int, singular: str, plural: str | None = None) -> str:
    """Format a count with its noun, such as `1 message` or `2,000 messages`."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit of which it has at least two, such as `90 s` or `2.5 minutes`."""
    for unit, size in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{round(seconds / size, 1):g} {unit}"
    return f"{seconds * 1000:.3g} ms" if 0 < seconds < 0.9995 else f"{round(seconds, 1):g} s"


def short_name(address: str) -> str:
    """Return a destination or trigger name for display, such as `orders` for `queue:///orders`."""
    return printable(with_display_names(address))


def process_name(owner: str) -> str:
    """Return the `HOST:PID` part of a claim's owner."""
    return owner.partition("/")[0]


def as_text(value: object, max_length: int = MAX_VALUE_LENGTH) -> str:
    """Format any value as one line of text.

    Values are sent as strings because a browser rounds large numbers and rejects JSON that contains NaN.
    """
    if isinstance(value, bytes):
        value = value[: max_length + 1].decode("utf-8", "backslashreplace")
    try:
        return printable(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=repr), max_length)
    except (TypeError, ValueError, RecursionError):
        return f"(a {type(value).__name__} that cannot be shown)"
