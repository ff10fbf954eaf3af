"""Writes the section "Commands" of `reference/cli.md` from the commands' help: `python docs/cli_reference.py`."""

from __future__ import annotations

import inspect
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import click

from jmsclient.cli.main import jmsclient

PAGE = Path(__file__).parent / "reference" / "cli.md"
_BEGINS = "## Commands\n"
_COMMON = 8
"""An option that this many commands share is described once."""


def contexts(parent: click.Context) -> Iterator[click.Context]:
    """Yield a context for each command below the parent's, with a group before its commands."""
    group = parent.command
    if isinstance(group, click.Group):
        for name in group.list_commands(parent):
            command = group.get_command(parent, name)
            assert command is not None
            yield (context := click.Context(command, parent, name))
            yield from contexts(context)


def options(context: click.Context) -> list[tuple[str, str]]:
    records = [option.get_help_record(context) for option in context.command.params if isinstance(option, click.Option)]
    return [(usage, re.sub(r"\bx>=", "at least ", text)) for usage, text in filter(None, records)]


def table(records: list[tuple[str, str]]) -> str:
    rows = [[f"`{usage}`", re.sub(r"\s+", " ", text)] for usage, text in records]
    lines = ["| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in rows]
    return "\n".join(["| Option | Meaning |", "|---|---|", *lines])


def section() -> Iterator[str]:
    """Yield the section's paragraphs."""
    commands = list(contexts(click.Context(jmsclient, info_name="jmsclient")))
    common = [record for record, count in Counter(r for context in commands for r in options(context)).items() if count >= _COMMON]
    common = [record for record in common if record[0] != "--yes"]  # its meaning varies by command
    yield "<!-- Generated from the commands' help. After changing the help, run: python docs/cli_reference.py -->"
    yield " · ".join(
        f"[{context.info_name}](#jmsclient-{context.info_name})" for context in commands if context.command_path.count(" ") == 1
    )
    yield "Many commands share these options:"
    yield table(common)
    for context in commands:
        command, records = context.command, options(context)
        yield f"{'#' * (2 + context.command_path.count(' '))} {context.command_path}"
        if not isinstance(command, click.Group):
            yield f"`{' '.join([context.command_path, *command.collect_usage_pieces(context)])}`"
        yield inspect.cleandoc(command.help or "")
        if own := [record for record in records if record not in common]:
            yield table(own)
        if shared := [f"`{record[0].split()[0]}`" for record in records if record in common]:
            yield f"Shared options: {', '.join(shared)}."


def page() -> str:
    """Return the page with its introduction as it is, and with the current commands."""
    introduction, begins, _ = PAGE.read_text(encoding="utf-8").partition(_BEGINS)
    return f"{introduction}{begins}\n" + "\n\n".join(section()) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
