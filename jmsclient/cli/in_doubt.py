"""`jmsclient in-doubt list|show|decide`: inspects and resolves parked In Doubt messages (TR-34).

The commands need only the history, and never create its file. `decide` records the operator's decision in the history, and a worker
that runs the trigger applies it.
"""

from __future__ import annotations

import getpass
import os
import socket
import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from jmsclient.cli.history_scope import HistoryScope
from jmsclient.cli.message_format import print_fields
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.progress import Progress
from jmsclient.cli.setting_options import history_option, namespace_option
from jmsclient.cli.suggestions import suggest
from jmsclient.cli.time_options import before_option, since_option
from jmsclient.destination import with_display_names
from jmsclient.errors import ConfigurationError, IllegalStateError, printable
from jmsclient.message import Message
from jmsclient.operations.browse import fields_of, parked_message
from jmsclient.transport.redaction import redact
from jmsclient.trigger.state.parked_sends import check_can_send_again, outgoing_of, send_again

if TYPE_CHECKING:
    from jmsclient.history import DocumentHistory
    from jmsclient.history.contract import ParkedMessage

NO_LIMIT = 1_000_000_000
PREVIEW_ROWS = 20


@click.group()
def in_doubt() -> None:
    """List, inspect and resolve In Doubt messages."""


def history_options(command: Any) -> Any:
    """Add the options `--trigger`, `--namespace` and `--history`."""
    for option in (
        click.option("--trigger", metavar="NAME", help="Only messages of this trigger."),
        namespace_option,
        history_option,
    ):
        command = option(command)
    return command


source_option = click.option("--source", metavar="NAME", help="Source of the id, if two messages share it: uuid, JMSMessageID, …")


def filter_options(command: Any) -> Any:
    """Add the options `--reason`, `--since` and `--before`."""
    reason_option = click.option("--reason", metavar="WORD", help="Only messages with this reason, such as abandoned.")
    return reason_option(since_option(before_option(command)))


@in_doubt.command("list")
@click.option("--decided", is_flag=True, help="List decided messages that are waiting for a worker instead.")
@table_option
@filter_options
@history_options
def list_parked(history: str | None, namespace: str, trigger: str | None, form: str, *, decided: bool, **criteria: Any) -> None:
    """List the parked messages, oldest first."""
    with open_store(history, namespace) as store:
        scope = HistoryScope(store)
        trigger = scope.resolve(trigger) if trigger else None
        parked = store.decided(trigger, limit=NO_LIMIT) if decided else store.in_doubt(trigger)
        if not parked:
            scope.print_hints(trigger)
    total, parked = len(parked), _matching(parked, **criteria)
    if form == "json":
        print_json_lines(_summary(message) for message in parked)
    elif total and not parked:
        echo(f"none of the {total:,} messages matches the filters")
    elif not parked:
        text = "no decided messages are waiting" if decided else "no In Doubt messages"
        text += f" of trigger {with_display_names(trigger)}" if trigger else ""
        echo(f"{text} in namespace {namespace}" if scope.other_namespaces and not scope.triggers else text)
    else:
        _print_parked(parked, decided=decided)


@in_doubt.command("show")
@click.argument("id")
@table_option
@source_option
@history_options
def show_parked(
    history: str | None,
    namespace: str,
    trigger: str | None,
    source: str | None,
    form: str,
    id: str,  # noqa: A002  # click passes the argument ID under this name
) -> None:
    """Show why a message is In Doubt, with its headers, properties and body."""
    with open_store(history, namespace) as store:
        parked = _find(store, HistoryScope(store), trigger, source, id)
    details = _summary(parked) | fields_of(parked_message(parked))
    outgoing = [fields_of(Message.received(content, 1)) for _, content in outgoing_of(parked) or ()]
    if form == "json":
        print_json_lines([details | {"outgoing": outgoing} if outgoing else details])
        return
    print_fields(details)
    for number, fields in enumerate(outgoing, 1):
        echo("", f"unconfirmed outgoing message {number} of {len(outgoing)}")
        print_fields(fields)


@in_doubt.command("decide")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="All undecided messages that match the filters, after a preview.")
@click.option("--new", is_flag=True, help="The message was not processed: run the handler.")
@click.option("--duplicate", is_flag=True, help="The message was processed: mark it as completed.")
@click.option("--send-again", "send", is_flag=True, help="Send its unconfirmed outgoing messages; do not run the handler.")
@click.option("--by", metavar="WHO", help="Name to record with the decision.  [default: the current user]")
@click.option("--dry-run", is_flag=True, help="Show the preview, and decide nothing.")
@click.option("--yes", is_flag=True, help="With --all: do not ask for confirmation.")
@filter_options
@source_option
@history_options
def decide_parked(
    history: str | None,
    namespace: str,
    trigger: str | None,
    source: str | None,
    *,
    ids: tuple[str, ...],
    new: bool,
    duplicate: bool,
    send: bool,
    by: str | None,
    everything: bool,
    dry_run: bool,
    yes: bool,
    **criteria: Any,
) -> int:
    """Resolve parked messages. The trigger's workers check for decisions every 5 s and apply them."""
    if new + duplicate + send != 1:
        raise click.UsageError(
            "give one decision: --new runs the handler, --duplicate marks it as completed, --send-again sends its messages"
        )
    if bool(ids) == everything:
        raise click.UsageError("give either IDs or --all")
    if ids and any(value is not None for value in criteria.values()):
        raise click.UsageError("--reason, --since and --before filter --all, and cannot be combined with IDs")
    decision = "new" if new else "duplicate" if duplicate else "send again"
    with open_store(history, namespace) as store:
        scope = HistoryScope(store)
        # Find all messages first, so that an unknown id fails the command before any message is decided.
        messages = [_find(store, scope, trigger, source, id_) for id_ in ids]
        if everything:
            trigger = scope.resolve(trigger) if trigger else None
            messages = [message for message in _matching(store.in_doubt(trigger), **criteria) if source in (None, message.source)]
        if not messages:
            scope.print_hints(trigger)
            echo("no In Doubt message matches", err=True)
            return 0
        if send:
            _check_can_send_all(messages, everything=everything)
        if everything or dry_run:
            _print_preview(messages, decision)
        if dry_run:
            return 0
        if everything and not yes:
            click.confirm(f"Decide {len(messages):,} as {decision}?", abort=True, err=True)
            messages = _still_undecided(store, trigger, messages)
        return _decide(store, messages, decision, by if by is not None else current_user())


def _matching(messages: list[ParkedMessage], reason: str | None, since: float | None, before: float | None) -> list[ParkedMessage]:
    now = time.time()
    return [
        message
        for message in messages
        if reason in (None, message.reason)
        and (since is None or now - message.age >= since)
        and (before is None or now - message.age < before)
    ]


def _check_can_send_all(messages: list[ParkedMessage], *, everything: bool) -> None:
    try:
        for message in messages:
            check_can_send_again(message)
    except IllegalStateError as error:
        if everything:
            raise click.ClickException(f"{error}; to select the others, add --reason send_in_doubt") from error
        raise


def _print_preview(messages: list[ParkedMessage], decision: str) -> None:
    _print_parked(messages[:PREVIEW_ROWS], decided=False)
    if len(messages) > PREVIEW_ROWS:
        echo(f"and {len(messages) - PREVIEW_ROWS:,} more")
    for (trigger, reason), count in Counter((message.trigger, message.reason) for message in messages).most_common():
        echo(f"to decide as {decision}: {count:,} of {with_display_names(trigger)} ({reason})")


def _still_undecided(store: DocumentHistory, trigger: str | None, previewed: list[ParkedMessage]) -> list[ParkedMessage]:
    """Leave out the messages that were decided, or ran again, while the command waited for confirmation."""
    undecided = {(message.trigger, message.source, message.id, message.attempt) for message in store.in_doubt(trigger)}
    messages = [message for message in previewed if (message.trigger, message.source, message.id, message.attempt) in undecided]
    if skipped := len(previewed) - len(messages):
        echo(f"skipping {skipped:,} that changed after the preview", err=True)
    return messages


def _decide(store: DocumentHistory, messages: list[ParkedMessage], decision: str, user: str) -> int:
    """Record the decision for each message, and return the exit code. A message that is no longer parked is reported."""
    exit_code = 0
    for message in Progress("deciding", len(messages)).track(messages):
        try:
            if decision == "send again":
                send_again(store, message, user)
            else:
                store.decide(message.trigger, message.id, decision, user, source=message.source)
        except IllegalStateError as error:
            exit_code = 1
            echo(with_display_names(str(error)), err=True)
        else:
            echo(f"{with_display_names(message.trigger)} {message.id}: {decision}, decided by {user}")
    return exit_code


def current_user() -> str:
    """Return the user who runs this command, as `USER@HOST`. A user without a name, as in many containers, is `uid-N`."""
    try:
        user = getpass.getuser()
    except (ImportError, KeyError, OSError):
        user = f"uid-{os.getuid()}" if hasattr(os, "getuid") else "unknown"
    return f"{user}@{socket.gethostname()}"


def _find(store: DocumentHistory, scope: HistoryScope, trigger: str | None, source: str | None, id_: str) -> ParkedMessage:
    """Return the parked message with this id, whether decided or not. Raises an error unless exactly one matches."""
    from jmsclient.history.contract import stored_id

    trigger = scope.resolve(trigger, id_) if trigger else None
    id_forms = (id_, stored_id(id_))
    parked_messages = [
        message
        for message in (*store.in_doubt(trigger), *store.decided(trigger, limit=NO_LIMIT))
        if source in (None, message.source)
    ]
    matches = [message for message in parked_messages if message.id in id_forms] or [
        message for message in parked_messages if printable(message.id) == id_
    ]  # The user may have copied the id from `list`, which escapes control characters.
    unique = {(message.trigger, message.source): message for message in matches}
    candidates = list(unique.values())
    if not candidates:
        raise click.ClickException(
            "; ".join(
                [
                    f"no message {id_!r} is In Doubt",
                    *scope.hints(trigger),
                    f"see: {suggest('in-doubt list', 'history', 'namespace')}",
                ]
            )
        )
    triggers = {message.trigger for message in candidates}
    if len(triggers) > 1:
        names = with_display_names(", ".join(sorted(triggers)))
        raise ConfigurationError(f"{id_!r} is In Doubt in {len(triggers)} triggers ({names}); give --trigger")
    if len(candidates) > 1:
        sources = ", ".join(sorted(message.source for message in candidates))
        raise ConfigurationError(f"{id_!r} is parked under several id sources ({sources}); give --source")
    return candidates[0]


def open_store(url: str | None, namespace: str) -> DocumentHistory:
    """Open an existing history. Raises ConfigurationError for a missing URL, a memory history or a missing SQLite file."""
    from jmsclient.history import open_history

    if not url:
        raise ConfigurationError("in-doubt needs the worker's history: give --history, such as sqlite:history.db")
    scheme, _, path = url.partition(":")
    if scheme == "memory":
        raise ConfigurationError(
            f"--history {redact(url)!r} exists only in the worker's own process; use the worker's console instead"
        )
    path = path.removeprefix("//")
    if scheme == "sqlite" and path and not Path(path).is_file():
        raise ConfigurationError(f"--history {redact(url)!r}: there is no file at that path; give the worker's history")
    return open_history(url, namespace=namespace)


def _summary(message: ParkedMessage) -> dict[str, Any]:
    return {
        "trigger": message.trigger,
        "id": message.id,
        "id_source": message.source,
        "reason": message.reason,
        "delivery_count": message.delivery_count,
        "attempt": message.attempt,
        "age": round(message.age, 3),
        "copies": message.copies,
        "owner": message.owner,
        "decision": message.decision,
        "decided_by": message.decided_by,
        "decided": None if message.decision is None else round(message.decided, 3),
    }


def _print_parked(parked: list[ParkedMessage], *, decided: bool) -> None:
    extra_columns = ("decision", "by", "decided") if decided else ()
    print_table(
        ("trigger", "id", "reason", "count", "age", "copies", *extra_columns), [_cells(message, decided) for message in parked]
    )


def _cells(message: ParkedMessage, decided: bool) -> list[str]:
    trigger = with_display_names(message.trigger)
    cells = [trigger, message.id, message.reason, str(message.delivery_count), f"{message.age:.0f} s", str(message.copies)]
    return cells + ([message.decision or "", message.decided_by or "", f"{message.decided:.0f} s"] if decided else [])
