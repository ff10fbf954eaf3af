"""`jmsclient dead-letters list|show|retry|drop`: inspects, requeues and deletes dead letters (TR-45, TR-70).

`list` and `show` consume nothing if the broker supports browsing. `retry` requeues a message on its original destination, and the
message's trigger processes it once. Messages are selected by id, reason or time. A message that fails again while the command runs
is not retried a second time.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

import click

from jmsclient.cli.connection import open_connection, url_option
from jmsclient.cli.error_queues import ErrorQueues, physical_destination
from jmsclient.cli.history_scope import HistoryScope
from jmsclient.cli.message_format import format_message, local_time, print_fields, write_line
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.progress import Progress
from jmsclient.cli.send import read_seconds
from jmsclient.cli.setting_options import history_option, namespace_option
from jmsclient.cli.suggestions import suggest
from jmsclient.cli.time_options import before_option, since_option
from jmsclient.destination import display_name, with_display_names
from jmsclient.errors import ConfigurationError, MessageFormatError
from jmsclient.jms.connection import Connection
from jmsclient.operations.browse import fields_of, is_missing_queue, properties_of, unparsed_body
from jmsclient.operations.dead_letter_queue import TRANSACTION_SIZE, DeadLetterQueue
from jmsclient.operations.dead_letters import (
    SEARCH_LIMIT,
    DeadLetterFilter,
    DeadLetterRetry,
    RetryResult,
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


@click.group("dead-letters")
def dead_letters() -> None:
    """List, inspect, retry or delete dead letters."""


# -- filters --------------------------------------------------------------------------------------------------------------


def parse_address(context: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    return None if text is None else physical_destination(text).address


def queue_options(command: Any) -> Any:
    """Add the options that locate the dead letters."""
    help_text = "Dead letter queue.  [default: the broker's, and the triggers' own in the settings and the history]"
    return click.option("--queue", metavar="NAME", help=help_text)(url_option(history_option(namespace_option(command))))


def filter_options(command: Any) -> Any:
    """Add the options of `queue_options`, and those for the fields of a `DeadLetterFilter`."""
    for option in (
        queue_options,
        before_option,
        since_option,
        click.option("--reason", metavar="WORD", help="Only messages with this reason or error type, such as KeyError."),
        click.option(
            "--from", "origin", metavar="DESTINATION", callback=parse_address, help="Only messages from this queue or topic."
        ),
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
def list_dead_letters(
    *, url: str | None, queue: str | None, history: str | None, namespace: str, limit: int, form: str, **criteria: Any
) -> int:
    """List dead letters with the reason and time of each failure."""
    with open_connection(url, "dead-letters list") as connection:
        queues = ErrorQueues(connection, queue, history, namespace)
        found = _search(connection, queues, DeadLetterFilter(**criteria), limit)
        rows = [_summary(message) | {"queue": source.address} for source, message in found]
        if not rows and queue is None and len(queues.queues) == 1:
            advice = "name it with --queue, or give the worker's --history and --namespace"
            echo(f"only {queues} was searched; if a trigger sets error_destination, {advice}", err=True)
        elif not rows and queue is not None and is_missing_queue(connection, queues.queues[0]):
            echo(f"{queues} was not found; see: {suggest('destinations list', 'url')}", err=True)
    if form == "json":
        print_json_lines(rows)
    elif rows:
        columns = [name for name in rows[0] if name != "queue" or len(queues.queues) > 1]
        print_table(columns, [[_cell(name, row[name]) for name in columns] for row in rows])
    else:
        echo(f"there is no such message on {queues}", err=True)
    return _EXIT_FAILURE if queues.incomplete else 0


@dead_letters.command("show")
@click.argument("id")
@queue_options
@table_option
def show_dead_letter(id: str, *, url: str | None, queue: str | None, history: str | None, namespace: str, form: str) -> None:  # noqa: A002  # click passes ID as `id`
    """Show a dead letter's failure, headers, properties and body."""
    with open_connection(url, "dead-letters show") as connection:
        queues = ErrorQueues(connection, queue, history, namespace)
        found = _search(connection, queues, DeadLetterFilter(ids=(id,)), SEARCH_LIMIT)
        if not found:
            listing = suggest("dead-letters list", "url", "queue", "history", "namespace")
            raise click.ClickException(f"there is no message {id!r} on {queues}; see: {listing}")
        _, message = found[0]
        if form == "json":
            write_line(format_message(message, form))
        else:
            print_fields(fields_of(message))


def _search(
    connection: Connection, queues: ErrorQueues, letter_filter: DeadLetterFilter, limit: int
) -> list[tuple[Destination, Message]]:
    """Return the first `limit` matching messages with their queues. If the broker cannot browse, they are received and requeued."""
    found: list[tuple[Destination, Message]] = []
    for queue in queues.queues:
        searched = Progress(f"searching {display_name(queue)}")
        with queues.reading(queue):
            for message in peek_messages(connection, queue, limit):
                searched.advance()
                if letter_filter(message):
                    found.append((queue, message))
                if len(found) == limit:
                    break
        if len(found) == limit or (searched.count >= limit and not connection.capabilities.browse):
            position = f"message {searched.count} of {display_name(queue)}"
            echo(f"the search stopped at {position}; to see more, raise --limit of dead-letters list", err=True)
        if len(found) == limit:
            break
    if not connection.capabilities.browse and not connection.capabilities.release_without_count:
        echo("this broker cannot browse: the messages were received and requeued, which counts as a delivery", err=True)
    return found


# -- commands: retry and drop ---------------------------------------------------------------------------------------------


def selection_options(command: Any) -> Any:
    """Add the arguments and options that `retry` and `drop` share."""
    for option in (
        click.option("--limit", type=click.IntRange(min=1), metavar="N", help="Only the first N matching messages."),
        click.option("--all", "everything", is_flag=True, help="All dead letters."),
        click.argument("ids", metavar="[ID]...", nargs=-1),
    ):
        command = option(command)
    return filter_options(command)


@dead_letters.command("retry")
@selection_options
@click.option("--to", metavar="DESTINATION", help="Send to this destination instead of the original one.")
@click.option("--delay", metavar="SECONDS", default="0", callback=read_seconds, help="Delivery delay.")
@click.option("--edit", is_flag=True, help="Edit each body in $EDITOR first.")
@click.option("--yes", is_flag=True, expose_value=False, help="Has no effect, because this command does not ask.")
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

    A message from a topic or a stream subscription goes only to its own trigger, through the history. One whose origin cannot be
    trusted needs --to.

    Stop workers on older jmsclient versions first: they discard retried messages as duplicates. Exits with 1 if a message could
    not be requeued.
    """
    letter_filter = _check_selection(DeadLetterFilter(ids=ids, **criteria), everything)
    target = None if to is None else physical_destination(to)
    with open_connection(url, "dead-letters retry") as connection, _TriggerHistory(history, namespace) as trigger_history:
        queues, not_requeued = ErrorQueues(connection, queue, history, namespace), 0
        with _select_messages(connection, queues, letter_filter, limit) as selection:
            progress = Progress("requeueing", sum(len(messages) for _, _, messages in selection))
            for _, letters, messages in selection:
                to_retry = [message for message in messages if not edit or _edit_body(message)]
                not_requeued += len(messages) - len(to_retry)
                retrying = DeadLetterRetry(letters=letters, to_trigger=trigger_history.park_for_trigger, target=target, delay=delay)
                for result in progress.track(retrying.run(to_retry)):
                    not_requeued += result.problem is not None
                    _print_result(result)
    return _EXIT_FAILURE if not_requeued or queues.incomplete else 0


def _print_result(result: RetryResult) -> None:
    id_ = result.message.message_id
    if result.problem is not None:
        echo(f"{id_} remains a dead letter: {with_display_names(result.problem)}", err=True)
    else:
        echo(f"{id_} was requeued {'for its trigger' if result.target is None else f'on {display_name(result.target)}'}")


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
            return "all subscribers of its topic or stream would get it; give --history, so that only its trigger does, or --to"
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
            return f"its trigger {display_name(trigger)!r} has entries only in {', '.join(other_namespaces)}; give --namespace"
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
    history: str | None,
    namespace: str,
    yes: bool,
    **criteria: Any,
) -> int:
    """Delete dead letters. Shows the count and asks for confirmation first.

    With --yes, a trigger's own error destination is searched only for IDs, or if --queue names it.
    """
    letter_filter = _check_selection(DeadLetterFilter(ids=ids, **criteria), everything)
    with open_connection(url, "dead-letters drop") as connection:
        queues = ErrorQueues(connection, queue, history, namespace)
        if yes and not ids:  # A script must not delete more because a worker has recorded another error destination.
            queues.keep_only_default()
        with _select_messages(connection, queues, letter_filter, limit) as selection:
            total = sum(len(messages) for _, _, messages in selection)
            if total and not yes:
                if len(queues.queues) > 1:
                    echo(*(f"{len(found)} on {display_name(source)}" for source, _, found in selection), err=True)
                click.confirm(f"Delete {total} message{'' if total == 1 else 's'} permanently?", abort=True, err=True)
            progress = Progress("deleting", total)
            for _, letters, messages in selection:
                for start in range(0, len(messages), TRANSACTION_SIZE):
                    letters.drop(group := messages[start : start + TRANSACTION_SIZE])
                    echo(*(f"{message.message_id} was deleted" for message in group))
                    progress.advance(len(group))
    return _EXIT_FAILURE if queues.incomplete else 0


def _check_selection(letter_filter: DeadLetterFilter, everything: bool) -> DeadLetterFilter:
    """Return the filter. Raises ConfigurationError unless the user gave either a filter or `--all`."""
    if everything == (letter_filter != DeadLetterFilter()):
        raise ConfigurationError("select messages by ID, --from, --reason, --since or --before, or give --all")
    return letter_filter


@contextmanager
def _select_messages(
    connection: Connection, queues: ErrorQueues, letter_filter: DeadLetterFilter, limit: int | None
) -> Iterator[list[tuple[Destination, DeadLetterQueue, list[Message]]]]:
    """Yield each queue that has selected messages, both as a name and opened, together with those messages.

    The messages are hidden from other consumers, unless the queue is browsed. Raises ClickException if no queue exists, or if a
    requested id does not.
    """
    existing = [queue for queue in queues.queues if not is_missing_queue(connection, queue)]
    if not existing:
        raise click.ClickException(f"there is no queue {queues}")
    selection, progress = [], Progress("searching")
    selected: list[Message] = []

    def is_selected(message: Message) -> bool:
        progress.advance()
        return letter_filter(message)

    with ExitStack() as stack:
        for queue in existing:
            with queues.reading(queue):
                letters = stack.enter_context(DeadLetterQueue(connection, queue))
                if messages := letters.find(is_selected, None if limit is None else limit - len(selected)):
                    selection.append((queue, letters, messages))
                    selected += messages
        if missing := letter_filter.missing(selected) if limit is None else []:
            raise click.ClickException(f"not on {queues}, so nothing was done: {', '.join(missing)}")
        if not selected:
            echo(f"there is no such message on {queues}", err=True)
        yield selection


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


def _cell(column: str, value: Any) -> str:
    if value is None:
        return "-"
    return (display_name(value) if column in ("from", "queue") else str(value))[:MAX_ERROR_LENGTH]
