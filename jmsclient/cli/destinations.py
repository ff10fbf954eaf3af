"""`jmsclient destinations list|stats|pause|resume|move`: what a broker has, and what its keeper may do to it. (`stuck` and
`release` are in `holding.py`.)

What a broker does not tell is shown as `?`, never as 0. A store may be held by a worker or by nobody. A pause is a flag of the
process that holds the store: on a store that nobody holds it would end with this command, so it is refused. A move there needs
none: this command is the only one at the store meanwhile. Source: rules IF-15, IF-35; "The three pauses".
"""

from __future__ import annotations

import contextlib
import json
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from jmsclient.cli.connection import nobody_holds_it, open_connection, url_option
from jmsclient.cli.holders import release, stuck
from jmsclient.cli.output import UNKNOWN, print_json_lines, print_table, say, table_option
from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError
from jmsclient.operations.browse import is_unknown
from jmsclient.system.shell import quote_argument

if TYPE_CHECKING:
    from jmsclient.destination import Destination
    from jmsclient.jms.connection import Connection
    from jmsclient.transport.administration import Administration, DestinationStatistics, ManagementResult

KINDS = ("production", "insertion", "consumption")
_FAILED = 1


@click.group()
def destinations() -> None:
    """Inspect and pause destinations; move or release messages."""


destinations.add_command(stuck)
destinations.add_command(release)


@destinations.command("list")
@url_option
@table_option
def list_destinations(url: str | None, form: str) -> None:
    """List the destinations, one URI per line."""
    with open_connection(url, "destinations list") as connection:
        found = [str(one) for one in connection.administration.destinations()]
    if form == "json":
        print_json_lines({"destination": one} for one in found)
    elif found:
        say(*found)
    else:
        say("there is no destination yet", err=True)


@destinations.command("stats")
@click.argument("destination", required=False)
@url_option
@table_option
def show_statistics(destination: str | None, url: str | None, form: str) -> None:
    """Show message, byte and consumer counts of DESTINATION, or of all destinations."""
    from jmsclient.destination import parse_destination

    where = None if destination is None else parse_destination(destination)
    with open_connection(url, "destinations stats") as connection:
        administration = connection.administration
        if where is not None and nobody_holds_it(connection) and is_unknown(connection, where):
            say(f"the store has no data for {where.address}: it was emptied, or never used", err=True)
            list(connection.create_session().create_browser(where.address))  # makes the queue, until this command ends
        numbers = _of_all(administration) if where is None else [(where, administration.statistics(where))]
    if form == "json":
        print_json_lines({"destination": one.address, **asdict(figures)} for one, figures in numbers)
    else:
        print_table(_COLUMNS, [_cells(one, figures) for one, figures in numbers])


def _of_all(administration: Administration) -> list[tuple[Destination, DestinationStatistics]]:
    numbers = []
    for one in administration.destinations():
        with contextlib.suppress(InvalidDestinationError):  # somebody has deleted it meanwhile
            numbers.append((one, administration.statistics(one)))
    return numbers


@destinations.command("pause")
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("destination", required=False)
@click.option("--all", "everything", is_flag=True, help="All destinations, including future ones.")
@url_option
def pause(kind: str, destination: str | None, *, everything: bool, url: str | None) -> None:
    """Pause production, insertion or consumption of DESTINATION.

    On the embedded broker, the pause ends when the process that holds the store exits.
    """
    _change("pause", kind, destination, everything, url)


@destinations.command("resume")
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("destination", required=False)
@click.option("--all", "everything", is_flag=True, help="Undo `pause --all`. Individually paused destinations stay paused.")
@url_option
def resume(kind: str, destination: str | None, *, everything: bool, url: str | None) -> None:
    """Resume production, insertion or consumption of DESTINATION."""
    _change("resume", kind, destination, everything, url)


@destinations.command("move")
@click.argument("source")
@click.argument("target")
@click.option("--selector", metavar="TEXT", help="Only messages that match this JMS selector.")
@click.option("--id", "ids", multiple=True, metavar="ID", help="Only the message with this id; may be repeated.")
@url_option
@table_option
def move(source: str, target: str, *, selector: str | None, ids: tuple[str, ...], url: str | None, form: str) -> int:
    """Move messages from SOURCE to TARGET, keeping their ids. Pause consumption of SOURCE first.

    If the broker cannot pause consumption, messages held by consumers are not moved. Prints the result per message. Exits with
    1 if a message was not moved.
    """
    from jmsclient.destination import parse_destination

    origin, goal = parse_destination(source), parse_destination(target)
    with open_connection(url, "destinations move") as connection:
        administration = connection.administration
        if nobody_holds_it(connection):
            administration.pause_consumption(origin)  # ends with this command
        try:
            result = administration.move(origin, goal, selector, message_ids=list(ids) or None)
        except IllegalStateError as error:
            if administration.statistics(origin).consumption_paused:
                raise
            name = quote_argument(origin.address, "SOURCE")
            raise click.ClickException(f"{error}: first run jmsclient destinations pause consumption {name}") from error
    _tell_moved(result, form)
    return _FAILED if result.refused else 0


def _change(verb: str, kind: str, destination: str | None, everything: bool, url: str | None) -> None:
    from jmsclient.destination import parse_destination

    if everything == (destination is not None):
        raise ConfigurationError(f"{verb} {kind}: give one DESTINATION, or --all")
    where = None if destination is None else parse_destination(destination)
    with open_connection(url, f"destinations {verb}") as connection:
        _check_held(connection, verb)
        changed = getattr(connection.administration, f"{verb}_{kind}")(where)
    name = "every destination" if where is None else where.address
    state = {"pause": "paused", "resume": "not paused"}[verb]
    say(f"{kind} of {name} is {state}{'' if changed else ' (unchanged)'}")


def _check_held(connection: Connection, verb: str) -> None:
    if nobody_holds_it(connection):
        raise click.ClickException(
            f"no process holds this store, so there is nothing to {verb}: a pause lasts only as long as the "
            "process that holds the store. Start the worker first, or start it paused: "
            "embedded:?store=FILE&consumption_paused=true"
        )


# -- how it looks --------------------------------------------------------------------------------------------------------


def _tell_moved(result: ManagementResult, form: str) -> None:
    if form == "json":
        refused = [{"id": one, "state": state} for one, state in result.refused]
        click.echo(json.dumps({"moved": list(result.done), "moved_unnamed": result.unnamed, "not_moved": refused}))
        return
    for moved in result.done:
        say(f"moved {moved}")
    for kept, state in result.refused:
        say(f"not moved {kept}: {state}")
    if result.unnamed:
        say(f"moved {result.unnamed} more, whose ids the broker does not report")
    say(f"{len(result.done) + result.unnamed} moved, {len(result.refused)} not moved", err=True)


_COUNTS = ("current", "pending", "high", "received")
_COLUMNS = ("destination", *_COUNTS, "bytes", "consumers", "blocked", "paused", "pending by kind")


def _cells(one: Destination, figures: DestinationStatistics) -> list[str]:
    kinds = {name: number for name, number in asdict(figures.pending_by_kind).items() if number}
    paused = [kind for kind in KINDS if getattr(figures, f"{kind}_paused")]
    return [
        one.address,
        *[_known(getattr(figures, f"messages_{column}")) for column in _COUNTS],
        _known(figures.bytes_current, figures.bytes_pending),
        _known(figures.consumers_current),
        _known(figures.blocked_senders),
        ", ".join(paused) or "-",
        ", ".join(f"{name} {number}" for name, number in kinds.items()) or "-",
    ]


def _known(*numbers: int | None) -> str:
    """The sum of several figures, or that nobody knows it."""
    known = [one for one in numbers if one is not None]
    return str(sum(known)) if len(known) == len(numbers) else UNKNOWN
