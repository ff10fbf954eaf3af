"""Asks before a command sends messages to a queue that does not exist, because most brokers create it and nobody reads it."""

from __future__ import annotations

import click

from jmsclient.cli.output import warn
from jmsclient.destination import Destination, display_name
from jmsclient.jms.connection import Connection
from jmsclient.operations.browse import is_unknown_target


def confirm_target(connection: Connection, target: Destination | None, *, asks: bool) -> None:
    """Ask, or only warn, if the broker reports that `target` is missing. Raises click.Abort unless the user agrees."""
    if target is None or not is_unknown_target(connection, target):
        return
    warn(f"the broker has no queue {display_name(target)}, so no consumer may read these messages")
    if asks:
        click.confirm("Send them there anyway?", abort=True, err=True)
