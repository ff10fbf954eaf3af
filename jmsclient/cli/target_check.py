"""Asks before a command sends messages to a queue that may not exist, because most brokers create it and nobody reads it."""

from __future__ import annotations

import sys

import click

from jmsclient.cli.output import echo, warn
from jmsclient.destination import Destination, display_name
from jmsclient.jms.connection import Connection
from jmsclient.operations.browse import check_target

_QUESTION = "Send them there anyway?"


def confirm_target(connection: Connection | None, target: Destination | None, *, asks: bool) -> None:
    """Ask, or only warn, unless the broker confirms that `target` exists. Raises click.Abort unless the user agrees."""
    if target is None:
        return
    state = "unchecked" if connection is None else check_target(connection, target)
    if state == "missing":
        warn(f"the broker has no queue {display_name(target)}, so no consumer may read these messages")
        if asks:
            click.confirm(_QUESTION, abort=True, err=True)
    elif state == "unchecked" and asks:
        warn(f"it is unknown whether {display_name(target)} exists; if the name is wrong, no consumer may read these messages")
        _confirm_unless_unattended()


def _confirm_unless_unattended() -> None:
    """Ask, but continue if the standard input has no answer, because nothing shows that a script's name is wrong."""
    try:
        click.confirm(_QUESTION, abort=True, err=True)
    except OSError:  # the standard input cannot be read
        echo("", err=True)
    except click.Abort as abort:
        if not isinstance(abort.__context__, EOFError) or sys.stdin.isatty():
            raise
        echo("", err=True)
