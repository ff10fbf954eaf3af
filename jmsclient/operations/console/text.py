"""Formats numbers, names and untrusted text for the console."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import unquote

from jmsclient.errors import printable

Json = dict[str, Any]
MAX_VALUE_LENGTH = 2000


def pluralize(count: int, singular: str, plural: str | None = None) -> str:
    """`1 message`, `2,000 messages`."""
    return f"{count:,} {singular if count == 1 else plural or singular + 's'}"


def format_duration(seconds: float) -> str:
    """A duration in the largest unit that it fills."""
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min"), (1, "s")):
        if seconds >= size:
            return f"{seconds // size:.0f} {unit}"
    return f"{seconds * 1000:.{int(seconds < 0.01)}f} ms"


def short_name(address: str) -> str:
    """A queue, or a trigger that is named after one, by its bare name."""
    return printable(unquote(address.removeprefix("queue:///")) if address.startswith("queue:///") else address)


def process_name(owner: str) -> str:
    """`HOST:PID` of the owner of a claim."""
    return owner.partition("/")[0]


def as_text(value: object, max_length: int = MAX_VALUE_LENGTH) -> str:
    """Any value as one line. A browser would round a long number, and refuse JSON that holds a NaN."""
    if isinstance(value, bytes):
        value = value[: max_length + 1].decode("utf-8", "backslashreplace")
    try:
        return printable(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=repr), max_length)
    except (TypeError, ValueError, RecursionError):
        return f"(a {type(value).__name__} that cannot be shown)"
