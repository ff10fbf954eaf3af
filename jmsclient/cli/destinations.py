"""`jmsclient destinations list|stats|pause|resume|move`: inspects and administers destinations (IF-15, IF-35).

`stuck` and `release` are in `holders.py`. A value that the broker does not report is shown as `?`, never as 0.

The embedded broker keeps a pause in the memory of the process that holds the store. If no worker holds the store, a pause would end
with this command, so `pause` is refused. `move` then needs no earlier pause, because this command is the store's only user.
"""

from __future__ import annotations

import contextlib
import json
from dataclasses import asdict, replace
from typing import TYPE_CHECKING

import click

from jmsclient.cli.connection import EFFECT_UNKNOWN, READ_IN_PART, explaining_loss, is_store_owner, open_connection, url_option
from jmsclient.cli.holders import release, stuck
from jmsclient.cli.output import UNKNOWN, echo, ignored_yes_option, print_json_lines, print_table, table_option
from jmsclient.cli.suggestions import suggest
from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError, IllegalStateError, InvalidDestinationError
from jmsclient.jms.connection import core_of
from jmsclient.message.sender_ids import jms_ids
from jmsclient.operations.browse import is_missing_queue
from jmsclient.system.shell import quote_argument

if TYPE_CHECKING:
    from jmsclient.destination import Destination
    from jmsclient.jms.connection import Connection
    from jmsclient.transport.administration import Administration, DestinationStatistics, ManagementResult

PAUSE_KINDS = ("production", "insertion", "consumption")
_EXIT_FAILURE = 1
_MOVED_IN_PART = "it is unknown which messages were moved, so run the command again; without transactions, one may arrive twice"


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
    with open_connection(url, "destinations list") as connection, explaining_loss(READ_IN_PART):
        uris = [str(destination) for destination in connection.administration.destinations()]
    if form == "json":
        print_json_lines({"destination": destination} for destination in uris)
    elif uris:
        echo(*uris)
    else:
        echo("there is no destination yet", err=True)


@destinations.command("stats")
@click.argument("destination", required=False)
@url_option
@table_option
def show_statistics(destination: str | None, url: str | None, form: str) -> None:
    """Show message, byte and consumer counts of DESTINATION, or of all destinations.

    Current messages are available, pending ones are in flight, and high is the peak. `?` or null means that the broker does not
    report the value. A Java client needs DESTINATION, and reports only its depth, or a lower bound in messages_at_least.
    """
    from jmsclient.destination import parse_destination

    parsed = None if destination is None else parse_destination(destination)
    with open_connection(url, "destinations stats") as connection, explaining_loss(READ_IN_PART):
        results = _statistics(connection, parsed)
    if form == "json":
        print_json_lines({"destination": source.address, **asdict(statistics)} for source, statistics in results)
    else:
        print_table(_COLUMNS, [_cells(source, statistics) for source, statistics in results])


def _statistics(connection: Connection, destination: Destination | None) -> list[tuple[Destination, DestinationStatistics]]:
    if destination is None:
        return _all_statistics(connection.administration)
    if is_store_owner(connection) and is_missing_queue(connection, destination):
        echo(f"the store has no data for {display_name(destination)}: it was emptied, or never used", err=True)
        # Create the queue by browsing it, so that it has statistics. It exists until this command ends.
        list(connection.create_session().create_browser(destination.address))
    return [(destination, connection.administration.statistics(core_of(connection).destination_settings.resolve(destination)))]


def _all_statistics(administration: Administration) -> list[tuple[Destination, DestinationStatistics]]:
    results = []
    for destination in administration.destinations():
        with contextlib.suppress(InvalidDestinationError):  # the destination was deleted after it was listed
            results.append((destination, administration.statistics(destination)))
    return results


@destinations.command("pause")
@click.argument("kind", type=click.Choice(PAUSE_KINDS))
@click.argument("destination", required=False)
@click.option("--all", "everything", is_flag=True, help="All destinations, including future ones.")
@url_option
@ignored_yes_option
def pause(kind: str, destination: str | None, *, everything: bool, url: str | None) -> None:
    """Pause production, insertion or consumption of DESTINATION.

    On the embedded broker, the pause ends when the process that holds the store exits.
    """
    _pause_or_resume("pause", kind, destination, everything, url)


@destinations.command("resume")
@click.argument("kind", type=click.Choice(PAUSE_KINDS))
@click.argument("destination", required=False)
@click.option("--all", "everything", is_flag=True, help="Undo `pause --all`. Individually paused destinations stay paused.")
@url_option
@ignored_yes_option
def resume(kind: str, destination: str | None, *, everything: bool, url: str | None) -> None:
    """Resume production, insertion or consumption of DESTINATION."""
    _pause_or_resume("resume", kind, destination, everything, url)


@destinations.command("move")
@click.argument("source")
@click.argument("target")
@click.option("--selector", metavar="TEXT", help="Only messages that match this JMS selector.")
@click.option("--id", "ids", multiple=True, metavar="ID", help="Only the message with this id; may be repeated.")
@url_option
@table_option
@ignored_yes_option
def move(source: str, target: str, *, selector: str | None, ids: tuple[str, ...], url: str | None, form: str) -> int:
    """Move messages from SOURCE to TARGET, keeping their ids. Pause consumption of SOURCE first.

    If the broker cannot pause consumption, messages held by consumers are not moved. Prints the result per message. Exits with 1
    if a message was not moved. The embedded broker ignores TARGET's quota. Other brokers leave the messages that do not fit.
    """
    from jmsclient.destination import parse_destination

    origin, destination = parse_destination(source), parse_destination(target)
    with open_connection(url, "destinations move") as connection, explaining_loss(_MOVED_IN_PART):
        administration = connection.administration
        if is_store_owner(connection):
            administration.pause_consumption(origin)  # A move requires paused consumption. This pause ends when the command exits.
        try:
            result = administration.move(origin, destination, selector, message_ids=list(ids) or None)
        except IllegalStateError as error:
            if administration.statistics(origin).consumption_paused:
                raise
            pause = suggest(f"destinations pause consumption {quote_argument(display_name(origin), 'SOURCE')}", "url")
            raise click.ClickException(f"{error}: first run {pause}") from error
        if found := _find_sender_ids(administration, origin, [id_ for id_, _ in result.refused if id_ in ids]):
            second = administration.move(origin, destination, selector, message_ids=list(found.values()))
            refused = tuple(refusal for refusal in result.refused if refusal[0] not in found)
            result = replace(result, done=result.done + second.done, refused=refused + second.refused)
    _print_move_result(result, form)
    return _EXIT_FAILURE if result.refused else 0


def _find_sender_ids(administration: Administration, queue: Destination, ids: list[str]) -> dict[str, str]:
    """Return the JMS id for each of `ids` that is a sender's own id of a message on the queue."""
    candidates = {jms_id: id_ for id_ in ids for jms_id in jms_ids(id_)}
    listed = {info.message_id for info in administration.messages(queue)} if candidates else set()
    return {id_: jms_id for jms_id, id_ in candidates.items() if jms_id in listed}


def _pause_or_resume(verb: str, kind: str, destination: str | None, everything: bool, url: str | None) -> None:
    from jmsclient.destination import parse_destination

    if everything == (destination is not None):
        raise ConfigurationError(f"{verb} {kind}: give one DESTINATION, or --all")
    parsed = None if destination is None else parse_destination(destination)
    with open_connection(url, f"destinations {verb}") as connection, explaining_loss(EFFECT_UNKNOWN):
        _require_other_store_owner(connection, verb)
        changed = getattr(connection.administration, f"{verb}_{kind}")(parsed)
    name = "every destination" if parsed is None else display_name(parsed)
    state = {"pause": "paused", "resume": "not paused"}[verb]
    echo(f"{kind} of {name} is {state}{'' if changed else ' (unchanged)'}")


def _require_other_store_owner(connection: Connection, verb: str) -> None:
    if is_store_owner(connection):
        raise click.ClickException(
            f"no process holds this store, so there is nothing to {verb}: a pause lasts only as long as the "
            "process that holds the store. Start the worker first, or start it paused: "
            "embedded:?store=FILE&consumption_paused=true"
        )


# -- formatting ----------------------------------------------------------------------------------------------------------


def _print_move_result(result: ManagementResult, form: str) -> None:
    if form == "json":
        refused = [{"id": message_id, "state": state} for message_id, state in result.refused]
        click.echo(json.dumps({"moved": list(result.done), "moved_unnamed": result.unnamed, "not_moved": refused}))
        return
    for moved_id in result.done:
        echo(f"moved {moved_id}")
    for refused_id, state in result.refused:
        echo(f"not moved {refused_id}: {state}")
    if result.unnamed:
        echo(f"moved {result.unnamed} more, whose ids the broker does not report")
    echo(f"{len(result.done) + result.unnamed} moved, {len(result.refused)} not moved", err=True)


_MESSAGE_COUNT_COLUMNS = ("pending", "high", "received")
_COLUMNS = ("destination", "current", *_MESSAGE_COUNT_COLUMNS, "bytes", "consumers", "blocked", "paused", "pending by kind")


def _cells(destination: Destination, statistics: DestinationStatistics) -> list[str]:
    kinds = {name: number for name, number in asdict(statistics.pending_by_kind).items() if number}
    paused = [kind for kind in PAUSE_KINDS if getattr(statistics, f"{kind}_paused")]
    return [
        display_name(destination),
        f"at least {statistics.messages_at_least}" if statistics.messages_at_least else _format_sum(statistics.messages_current),
        *[_format_sum(getattr(statistics, f"messages_{column}")) for column in _MESSAGE_COUNT_COLUMNS],
        _format_sum(statistics.bytes_current, statistics.bytes_pending),
        _format_sum(statistics.consumers_current),
        _format_sum(statistics.blocked_senders),
        ", ".join(paused) or "-",
        ", ".join(f"{name} {number}" for name, number in kinds.items()) or "-",
    ]


def _format_sum(*numbers: int | None) -> str:
    """Return the sum as text, or `?` if any of the numbers is unknown."""
    known = [number for number in numbers if number is not None]
    return str(sum(known)) if len(known) == len(numbers) else UNKNOWN
