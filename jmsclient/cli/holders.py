"""`jmsclient destinations stuck` and `release`: find and requeue messages that consumers hold without settling.

On some brokers a release has side effects, such as closing the consumer's connection. `release` describes them before it acts.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from jmsclient.cli.connection import EFFECT_UNKNOWN, READ_IN_PART, explaining_loss, open_connection, url_option
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.suggestions import suggest
from jmsclient.destination import display_name

if TYPE_CHECKING:
    from jmsclient.transport.administration import MessageHolder

_COLUMNS = ("owner", "destination", "holds", "since", "host", "process", "address", "client")
_OUTCOME_TEXTS = {
    "retry": "are requeued, counted as failed",
    "release": "are requeued, uncounted",
    "accept": "are discarded",
    "dead_letter": "go to the error destination",
}
_CLOSE_TEXTS = {"nothing": "", "consumer": ", and that consumer is closed", "connection": ", and its whole connection is closed"}


@click.command("stuck")
@click.argument("destination", required=False)
@url_option
@table_option
def stuck(destination: str | None, url: str | None, form: str) -> None:
    """List the consumers that hold unacknowledged messages of DESTINATION, or of any destination.

    `since` is the time of the owner's last delivery. The oldest is listed first, because it is the most likely to be stuck. Host
    and process are known only for jmsclient connections without a client id.
    """
    from jmsclient.destination import parse_destination

    parsed_destination = None if destination is None else parse_destination(destination)
    with open_connection(url, "destinations stuck") as connection, explaining_loss(READ_IN_PART):
        holders = connection.administration.holders(parsed_destination)
    if form == "json":
        print_json_lines(asdict(holder) for holder in holders)
    elif holders:
        print_table(_COLUMNS, [_cells(holder) for holder in holders])
    else:
        echo("no consumer holds a message", err=True)


@click.command("release")
@click.argument("owner")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@url_option
def release(owner: str, *, yes: bool, url: str | None) -> None:
    """Release the messages that OWNER holds, so that other consumers can receive them.

    OWNER is a name from `destinations stuck`. Shows the consequences and asks for confirmation first.
    """
    with open_connection(url, "destinations release") as connection, explaining_loss(EFFECT_UNKNOWN):
        administration = connection.administration
        holders = [holder for holder in administration.holders() if holder.owner == owner]
        if not holders:
            raise click.ClickException(f"no owner named {owner!r} holds a message; see: {suggest('destinations stuck', 'url')}")
        echo(_describe_release(holders), err=True)
        if not yes:
            click.confirm("Continue?", abort=True, err=True)
        count = administration.recover_stuck(owner, holders[0].outcomes[0])
    echo(f"{owner} no longer holds {_format_count(count)}")


def _describe_release(holders: Sequence[MessageHolder]) -> str:
    holder = holders[0]
    messages = " and ".join(f"{_format_count(holding.messages)} of {display_name(holding.destination)}" for holding in holders)
    owner = holder.owner if holder.host is None else f"{holder.owner} ({holder.host}, process {holder.process})"
    return f"{owner} holds {messages}: all of them {_OUTCOME_TEXTS[holder.outcomes[0]]}{_CLOSE_TEXTS[holder.ends]}"


def _format_count(count: int) -> str:
    return f"{count} message{'' if count == 1 else 's'}"


def _cells(holder: MessageHolder) -> list[str]:
    since = None if holder.since is None else time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(holder.since))
    destination = display_name(holder.destination)
    values = (holder.owner, destination, holder.messages, since, holder.host, holder.process, holder.address, holder.client)
    return ["unknown" if value is None else str(value) for value in values]
