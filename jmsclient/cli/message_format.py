"""Formats a message as one line of text or one JSON object. Its content cannot control the terminal or break the line."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from jmsclient.cli.output import echo, format_json
from jmsclient.cli.saved_messages import saved_record
from jmsclient.destination import display_name
from jmsclient.errors import printable
from jmsclient.message.dead_letter import FAILED_AT, ORIGINAL_DESTINATION, PREFIX, TRIGGER
from jmsclient.operations.browse import TIME_HEADERS, unparsed_body, valid_timestamp

if TYPE_CHECKING:
    from jmsclient.message import Message

_NAME_FIELDS = ("destination", "reply_to", "trigger")
_NAME_PROPERTIES = (ORIGINAL_DESTINATION, TRIGGER)
SHOWN_BYTES = 1024
SHOWN_CHARACTERS = 65536
SHOWN_LINES = 1000
"""Of binary data and of text, `print_fields` shows only this much."""
SAVE_ADVICE = "to save the whole message, repeat the command with --format json > FILE"
_CONTROL_BYTE = re.compile(rb"[\x00-\x08\x0e-\x1a]")
FORMATS = ("text", "json")
format_option = click.option(
    "--format",
    "form",
    type=click.Choice(FORMATS),
    default="text",
    show_default=True,
    help="Print bodies, or one JSON object per line.",
)


def format_message(message: Message, form: str) -> str:
    """Return the message as one line of text or JSON. Raises MessageFormatError if the body cannot be decoded."""
    if form == "json":
        return format_json(saved_record(message))
    return printable(_text_of(unparsed_body(message)))


def format_beginning(message: Message) -> str:
    """Return the body as one line, but only the beginning of large binary data. Raises MessageFormatError."""
    body = unparsed_body(message)
    return printable(_beginning(body, " ") if isinstance(body, bytes) and _is_binary(body) else _text_of(body))


def print_fields(fields: Mapping[str, Any]) -> None:
    """Print a message with one field per line. Properties are indented, so that they cannot be mistaken for headers."""
    for name, value in fields.items():
        if name == "properties":
            echo(name)
            for key, property_value in value.items():
                shown = _readable(property_value, is_time=key == FAILED_AT, is_name=key in _NAME_PROPERTIES)
                _print_field(f"  {key.removeprefix(PREFIX)}", shown)
        else:
            _print_field(name, _readable(value, is_time=name in TIME_HEADERS, is_name=name in _NAME_FIELDS))


def _readable(value: object, *, is_time: bool, is_name: bool) -> str:
    if value is None:
        return "-"
    if is_name and isinstance(value, str):
        return display_name(value)
    return (is_time and local_time(value)) or _beginning(value, "\n")


def _beginning(value: object, separator: str) -> str:
    """Return a value as text. A large one is cut before its escapes multiply its size, and says how to save it whole."""
    whole = value if isinstance(value, bytes) else _text_of(value)
    limit = SHOWN_BYTES if isinstance(whole, bytes) and _is_binary(whole) else SHOWN_CHARACTERS
    lines = _text_of(whole[:limit]).split("\n", SHOWN_LINES)
    text = "\n".join(lines[:SHOWN_LINES])
    if len(whole) <= limit and len(lines) <= SHOWN_LINES:
        return text
    size = f"{len(whole):,} {'bytes' if isinstance(whole, bytes) else 'characters'}"
    return f"{text}{separator}[this is the beginning of {size}; {SAVE_ADVICE}]"


def _is_binary(data: bytes) -> bool:
    """Return whether the beginning has control bytes, or more bytes outside UTF-8 than text in another encoding would."""
    beginning = data[:SHOWN_CHARACTERS]
    invalid = beginning.decode("utf-8", "replace").count("\ufffd")
    return invalid > len(beginning) // 4 or _CONTROL_BYTE.search(beginning) is not None


def _print_field(name: str, text: str) -> None:
    echo(*(f"{name if number == 0 else '':<23} {line}" for number, line in enumerate(text.split("\n"))))


def local_time(value: object) -> str | None:
    """Format a message's timestamp as local time with its UTC offset. Return None if the value is not a valid timestamp."""
    timestamp = valid_timestamp(value)
    return None if timestamp is None else datetime.fromtimestamp(timestamp).astimezone().isoformat(" ", "seconds")


def write_line(text: str) -> None:
    """Write a line to stdout and flush it. Raises BrokenPipeError if the reader has closed the pipe."""
    rest = text.encode(sys.stdout.encoding, "backslashreplace") + b"\n"
    while rest:  # Loop, because with PYTHONUNBUFFERED a signal or a closed pipe can end a write early without an error.
        rest = rest[sys.stdout.buffer.write(rest) :]
    sys.stdout.buffer.flush()


def discard_stdout() -> None:
    """Redirect stdout to the null device, so that the flush at exit cannot fail or block on the pipe."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _text_of(body: Any) -> str:
    if body is None:
        return ""
    if isinstance(body, bytes):
        return body.decode("utf-8", "backslashreplace")
    return body if isinstance(body, str) else format_json(body, ensure_ascii=False)
