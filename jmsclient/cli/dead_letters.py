"""`jmsclient dead-letters list|show|retry|drop`: inspects, requeues and deletes dead letters (TR-45, TR-70).

`list` and `show` consume nothing if the broker supports browsing. `retry` requeues a message on its original destination, and the
message's trigger processes it once. Messages are selected by id, reason or time. A message that fails again while the command runs
is not retried a second time.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from jmsclient.cli.connection import open_connection, url_option
from jmsclient.cli.history_scope import HistoryScope
from jmsclient.cli.message_format import format_message, local_time, print_fields, write_line
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.send import read_seconds
from jmsclient.cli.setting_options import SettingOption, namespace_option
from jmsclient.destination import parse_destination
from jmsclient.errors import ConfigurationError, MessageFormatError
from jmsclient.jms.connection import Connection, core_of
from jmsclient.jms.settings.destinations import DestinationSettings
from jmsclient.operations.browse import fields_of, is_missing_queue, properties_of, unparsed_body
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.operations.dead_letters import (
    SEARCH_LIMIT,
    DeadLetterFilter,
    DeadLetterRetry,
    displayed_origin,
    park_for_trigger,
    peek_messages,
)
from jmsclient.trigger.execution.dead_letters import MAX_ERROR_LENGTH, TRIGGER

if TYPE_CHECKING:
    from jmsclient.destination import Destination
    from jmsclient.history import DocumentHistory
    from jmsclient.message import Message

_EXIT_FAILURE = 1
_SECONDS_PER_UNIT = {"s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


@click.group("dead-letters")
def dead_letters() -> None:
    """List, inspect, retry or delete dead letters."""


# -- filters --------------------------------------------------------------------------------------------------------------


def parse_time(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
    """Parse an ISO date and time, or an age such as `2h`, into a Unix timestamp."""
    if text is None:
        return None
    if age_match := re.fullmatch(r"(\d+(?:\.\d+)?)([smhd])", text):
        return time.time() - float(age_match[1]) * _SECONDS_PER_UNIT[age_match[2]]
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError, OSError):
        raise click.BadParameter(
            f"{text!r}: expected a time such as 2030-01-31T02:30, or how long ago, such as 90m, 2h or 3d"
        ) from None


def _physical_destination(name: str) -> Destination:
    """Parse a destination, and map it to the physical name from the settings file, because dead letters record physical names."""
    return DestinationSettings.read().resolve(parse_destination(name))


def parse_address(context: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    return None if text is None else _physical_destination(text).address


def filter_options(command: Any) -> Any:
    """Add the options for the broker, the queue and the fields of a `DeadLetterFilter`."""
    for option in (
        click.option("--before", metavar="TIME", callback=parse_time, help="Only messages that failed before TIME."),
        click.option(
            "--since", metavar="TIME", callback=parse_time, help="Only messages that failed since TIME: 2030-01-31T02:30, or 2h."
        ),
        click.option("--reason", metavar="WORD", help="Only messages with this reason or error type, such as KeyError."),
        click.option(
            "--from", "origin", metavar="DESTINATION", callback=parse_address, help="Only messages from this queue or topic."
        ),
        click.option("--queue", metavar="NAME", help="Dead letter queue.  [default: DLQ, or the broker's name for it]"),
        url_option,
    ):
        command = option(command)
    return command


# -- commands: list and show ----------------------------------------------------------------------------------------------


@dead_letters.command("list")
@click.option(
    "--limit", type=click.IntRange(min=1), metavar="N", default=SEARCH_LIMIT, show_default=True, help="List at most N messages."
)
@filter_options
@table_option
def list_dead_letters(url: str | None, queue: str | None, limit: int, form: str, **criteria: Any) -> None:
    """List dead letters with the reason and time of each failure."""
    with open_connection(url, "dead-letters list") as connection:
        destination = _dead_letter_queue(connection, queue)
        messages = _search(connection, destination, DeadLetterFilter(**criteria), limit)
        rows = [_summary(message) for message in messages]
        if not rows and queue is None:
            echo(f"only {destination.address} was searched; if a trigger sets error_destination, name it with --queue", err=True)
        elif not rows and is_missing_queue(connection, destination):
            echo(f"{destination.address} was not found; see: jmsclient destinations list", err=True)
    if form == "json":
        print_json_lines(rows)
    elif rows:
        print_table(list(rows[0]), [[_cell(value) for value in row.values()] for row in rows])
    else:
        echo(f"there is no such message on {destination.address}", err=True)


@dead_letters.command("show")
@click.argument("id")
@click.option("--queue", metavar="NAME", help="Dead letter queue.  [default: DLQ, or the broker's name for it]")
@url_option
@table_option
def show_dead_letter(id: str, url: str | None, queue: str | None, form: str) -> None:  # noqa: A002  # click passes ID as `id`
    """Show a dead letter's failure, headers, properties and body."""
    with open_connection(url, "dead-letters show") as connection:
        destination = _dead_letter_queue(connection, queue)
        messages = _search(connection, destination, DeadLetterFilter(ids=(id,)), SEARCH_LIMIT)
        if not messages:
            raise click.ClickException(f"there is no message {id!r} on {destination.address}; see: jmsclient dead-letters list")
        if form == "json":
            write_line(format_message(messages[0], form))
        else:
            print_fields(fields_of(messages[0]))


def _search(connection: Connection, destination: Destination, letter_filter: DeadLetterFilter, limit: int) -> list[Message]:
    """Return the first `limit` matching messages. If the broker cannot browse, they are received and requeued."""
    messages: list[Message] = []
    searched = 0
    for message in peek_messages(connection, destination, limit):
        searched += 1
        if letter_filter(message):
            messages.append(message)
        if len(messages) == limit:
            break
    if len(messages) == limit or (searched >= limit and not connection.capabilities.browse):
        echo(
            f"the search stopped at message {searched} of {destination.address}; to see more, raise --limit of dead-letters list",
            err=True,
        )
    if not connection.capabilities.browse and not connection.capabilities.release_without_count:
        echo("this broker cannot browse: the messages were received and requeued, which counts as a delivery", err=True)
    return messages


# -- commands: retry and drop ---------------------------------------------------------------------------------------------


def selection_options(command: Any) -> Any:
    """Add the arguments and options that `retry` and `drop` share."""
    for option in (
        click.option("--limit", type=click.IntRange(min=1), metavar="N", help="Only the first N matching messages."),
        click.option("--all", "everything", is_flag=True, help="All dead letters on the queue."),
        click.argument("ids", metavar="[ID]...", nargs=-1),
    ):
        command = option(command)
    return filter_options(command)


@dead_letters.command("retry")
@selection_options
@click.option("--to", metavar="DESTINATION", help="Send to this destination instead of the original one.")
@click.option("--delay", metavar="SECONDS", default="0", callback=read_seconds, help="Delivery delay.")
@click.option("--edit", is_flag=True, help="Edit each body in $EDITOR first.")
@click.option(
    "--history",
    cls=SettingOption,
    metavar="URL",
    envvar="JMSCLIENT_HISTORY",
    help="The worker's history; needed for messages from a topic.",
)
@namespace_option
def retry(
    ids: tuple[str, ...],
    *,
    everything: bool,
    limit: int | None,
    url: str | None,
    queue: str | None,
    to: str | None,
    delay: float,
    edit: bool,
    history: str | None,
    namespace: str,
    **criteria: Any,
) -> int:
    """Requeue dead letters on their original destination. Each is processed again, starting at attempt 1.

    A message from a topic goes only to its own trigger, through the history. One whose origin cannot be trusted needs --to.

    Stop workers on older jmsclient versions first: they discard retried messages as duplicates. Exits with 1 if a message could
    not be requeued.
    """
    letter_filter = _check_selection(DeadLetterFilter(ids=ids, **criteria), everything)
    target = None if to is None else _physical_destination(to)
    with (
        open_connection(url, "dead-letters retry") as connection,
        _select_messages(connection, queue, letter_filter, limit) as (letters, messages),
        _TriggerHistory(history, namespace) as trigger_history,
    ):
        to_retry = [message for message in messages if not edit or _edit_body(message)]
        not_requeued = len(messages) - len(to_retry)
        for result in DeadLetterRetry(letters=letters, to_trigger=trigger_history.park_for_trigger, target=target, delay=delay).run(
            to_retry
        ):
            id_ = result.message.message_id
            if result.problem is not None:
                not_requeued += 1
                echo(f"{id_} remains a dead letter: {result.problem}", err=True)
            else:
                echo(f"{id_} was requeued {'for its trigger' if result.target is None else f'on {result.target.address}'}")
    return _EXIT_FAILURE if not_requeued else 0


class _TriggerHistory(ExitStack):
    """Parks dead letters that came from a topic in the history, so that only their own trigger runs them again.

    The history is opened on first use.
    """

    def __init__(self, url: str | None, namespace: str) -> None:
        super().__init__()
        self._url = url
        self._namespace = namespace
        self._opened: tuple[DocumentHistory, HistoryScope] | None = None

    def park_for_trigger(self, message: Message) -> str | None:
        """Park the message in the history. Return None on success, or the reason why it remains a dead letter."""
        from jmsclient.cli.in_doubt import current_user, open_store

        if self._url is None:
            return "all subscribers of its topic would get it; give --history, so that only its trigger does, or --to"
        if self._opened is None:
            store = self.enter_context(open_store(self._url, self._namespace))
            self._opened = store, (scope := HistoryScope(store))
            if not scope.triggers:
                scope.print_hints()
        store, scope = self._opened
        if not scope.triggers:
            return f"namespace {self._namespace!r} has no entries; is --namespace the worker's name?"
        trigger = str(message.content.properties().get(TRIGGER))
        other_namespaces = sorted(name for name, triggers in scope.other_namespaces.items() if trigger in triggers)
        # The trigger's workers use another namespace, so they would never run a copy that is parked here.
        if other_namespaces and trigger not in scope.triggers:
            return f"its trigger {trigger!r} has entries only in {', '.join(other_namespaces)}; give --namespace"
        return park_for_trigger(store, message, current_user())


@dead_letters.command("drop")
@selection_options
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def drop(
    ids: tuple[str, ...],
    *,
    everything: bool,
    limit: int | None,
    url: str | None,
    queue: str | None,
    yes: bool,
    **criteria: Any,
) -> None:
    """Delete dead letters. Shows the count and asks for confirmation first."""
    letter_filter = _check_selection(DeadLetterFilter(ids=ids, **criteria), everything)
    with (
        open_connection(url, "dead-letters drop") as connection,
        _select_messages(connection, queue, letter_filter, limit) as (letters, messages),
    ):
        if messages and not yes:
            click.confirm(f"Delete {len(messages)} message{'' if len(messages) == 1 else 's'} permanently?", abort=True, err=True)
        letters.drop(messages)
        echo(*(f"{message.message_id} was deleted" for message in messages))


def _check_selection(letter_filter: DeadLetterFilter, everything: bool) -> DeadLetterFilter:
    """Return the filter. Raises ConfigurationError unless the user gave either a filter or `--all`."""
    if everything == (letter_filter != DeadLetterFilter()):
        raise ConfigurationError("select messages by ID, --from, --reason, --since or --before, or give --all")
    return letter_filter


@contextmanager
def _select_messages(
    connection: Connection, queue: str | None, letter_filter: DeadLetterFilter, limit: int | None
) -> Iterator[tuple[DeadLetterQueue, list[Message]]]:
    """Yield the open queue and the selected messages.

    The messages are hidden from other consumers, unless the queue is browsed. Raises ClickException if the queue or a requested id
    does not exist.
    """
    destination = _dead_letter_queue(connection, queue)
    if is_missing_queue(connection, destination):
        raise click.ClickException(f"there is no {destination.address}")
    with DeadLetterQueue(connection, destination) as letters:
        messages = letters.find(letter_filter, limit)
        if missing := letter_filter.missing(messages) if limit is None else []:
            raise click.ClickException(f"not on {destination.address}, so nothing was done: {', '.join(missing)}")
        if not messages:
            echo(f"there is no such message on {destination.address}", err=True)
        yield letters, messages


def _dead_letter_queue(connection: Connection, name: str | None) -> Destination:
    if name is not None:
        return _physical_destination(name)
    destination = core_of(connection).transport.error_destination
    if destination is None:
        raise ConfigurationError("this broker has a separate dead letter queue for each queue: name it with --queue")
    return destination


def _edit_body(message: Message) -> bool:
    """Open the body in the user's editor. Return False if the body is not text, was not saved or is invalid JSON."""
    from jmsclient.message.json_text import JSON, from_json

    text = unparsed_body(message)
    if not isinstance(text, str):
        kind = "undecodable" if text and message.kind.name == "TEXT" else message.kind.name
        echo(f"{message.message_id} was not requeued: only text bodies can be edited, and this is {kind}", err=True)
        return False
    is_json = message.content.header("content_type") is not None
    edited = click.edit(text, extension=".json" if is_json else ".txt")
    if edited is None:
        echo(f"{message.message_id} was not requeued: nothing was saved", err=True)
        return False
    if not text.endswith("\n"):  # Remove the final newline that editors append, because the original body had none.
        edited = edited.removesuffix("\n")
    try:
        if is_json:
            from_json(edited)
    except MessageFormatError as error:
        echo(f"{message.message_id} was not requeued: {error}", err=True)
        return False
    message.clear_body()
    message.body = edited
    message.content.content_type = JSON if is_json else None  # type: ignore[attr-defined]
    return True


# -- formatting -----------------------------------------------------------------------------------------------------------


def _summary(message: Message) -> dict[str, Any]:
    from jmsclient.trigger.execution import dead_letters as names

    properties = properties_of(message)
    return {
        "id": message.message_id,
        "uuid": properties.get(names.KEY) or (str(properties["uuid"]) if "uuid" in properties else None),
        "failed": local_time(properties.get(names.FAILED_AT)),
        "from": displayed_origin(message),
        "reason": properties.get(names.REASON),
        "error": properties.get(names.ERROR_TYPE),
        "says": properties.get(names.ERROR_TEXT),
    }


def _cell(value: Any) -> str:
    return "-" if value is None else str(value)[:MAX_ERROR_LENGTH]
