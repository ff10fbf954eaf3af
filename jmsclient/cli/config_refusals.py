"""Prints the refusals that `jmsclient config` has collected, one per line (OP-4)."""

from __future__ import annotations

from collections.abc import Sequence

import click

from jmsclient.cli.main import USAGE, print_error
from jmsclient.destination import display_name
from jmsclient.refusals import StartRefusal


def raise_refusals(refusals: Sequence[StartRefusal]) -> None:
    """End the command if there is a refusal. A single one ends it with the error of `jmsclient run`."""
    by_text: dict[str, list[StartRefusal]] = {}  # many checks read the same settings
    for refusal in refusals:
        by_text.setdefault(str(refusal.error), []).append(refusal)
    groups = [group for text, group in by_text.items() if not any(other.startswith(f"{text} (set by ") for other in by_text)]
    if len(groups) == 1 and len(_triggers_of(groups[0])) <= 1:
        raise groups[0][0].error
    for group in groups:
        print_error(_line(str(group[0].error), _triggers_of(group)))
    if groups:
        raise click.exceptions.Exit(USAGE)


def _triggers_of(group: Sequence[StartRefusal]) -> list[str]:
    """Return the triggers that have caused one error. It is none of theirs if it has also arisen outside their checks."""
    triggers = [refusal.trigger for refusal in group if refusal.trigger is not None]
    return list(dict.fromkeys(triggers)) if len(triggers) == len(group) else []


def _line(text: str, triggers: Sequence[str]) -> str:
    names = ", ".join(repr(display_name(trigger)) for trigger in triggers)
    if not names or text.startswith(f"trigger {names}"):
        return text
    return f"{'trigger' if len(triggers) == 1 else 'triggers'} {names}: {text}"
