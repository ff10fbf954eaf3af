"""Terminal output. Tables are not truncated when piped, and control characters are escaped."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, islice

import click

from jmsclient.errors import printable

UNKNOWN = "?"
"""The table cell for a value that the broker does not report."""
table_option = click.option(
    "--format",
    "form",
    type=click.Choice(("table", "json")),
    default="table",
    show_default=True,
    help="Print a table, or one JSON object per line.",
)
ignored_yes_option = click.option("--yes", is_flag=True, expose_value=False, help="No effect: this command does not ask.")
"""Lets a script pass `--yes` to every command that changes something."""
_STRING_OR_NON_FINITE = re.compile(r'("(?:[^"\\]+|\\.)*+")|NaN|-?Infinity')
MAX_WRAPPED_ROWS = 1000
"""A longer table is printed plainly while it is read, because Rich takes over half a millisecond per row."""
PIPED_TABLE_WIDTH = 10_000  # wide enough that no cell of a piped table is truncated, so grep can find it


def echo(*lines: str, err: bool = False) -> None:
    """Print lines on stdout or stderr, with control characters escaped. Use this for all human-readable text."""
    if lines:
        click.echo("\n".join(map(printable, lines)), err=err)


def warn(text: str) -> None:
    """Print a warning on stderr."""
    echo(f"warning: {text}", err=True)


def print_json_lines(rows: Iterable[Mapping[str, object]]) -> None:
    """Print one JSON object per line on stdout. An empty list prints nothing."""
    for row in rows:
        click.echo(format_json(row))


def format_json(value: object, *, ensure_ascii: bool = True) -> str:
    """Return any value as one line of valid JSON. Bytes become `{"$bytes": BASE64}`, and NaN and infinities become strings."""
    text = json.dumps(value, ensure_ascii=ensure_ascii, default=_json_default)
    if "NaN" in text or "Infinity" in text:
        return _STRING_OR_NON_FINITE.sub(lambda match: match[1] or f'"{match[0]}"', text)
    return text


def _json_default(value: object) -> object:
    return {"$bytes": base64.b64encode(value).decode("ascii")} if isinstance(value, bytes) else repr(value)


def print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Print a table on stdout, with control characters escaped."""
    rows = iter(rows)
    first = list(islice(rows, MAX_WRAPPED_ROWS + 1))
    if len(first) <= MAX_WRAPPED_ROWS:
        _print_wrapped(columns, first)
        return
    line = "  ".join(f"{{:{max(map(len, cells))}}}" for cells in zip(columns, *first, strict=True))
    table = chain([columns], first, rows)
    while lines := [line.format(*cells) for cells in islice(table, MAX_WRAPPED_ROWS)]:
        echo(*lines)


def _print_wrapped(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    console = Console()
    if not console.is_terminal:
        console = Console(width=PIPED_TABLE_WIDTH)
    table = Table(*columns, box=None, pad_edge=False)
    for row in rows:
        table.add_row(*[Text(printable(cell)) for cell in row])
    console.print(table)
