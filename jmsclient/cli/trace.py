"""`jmsclient trace ID`: prints the timeline of one message from journals, the broker and the history."""

from __future__ import annotations

import os
from contextlib import ExitStack, suppress
from datetime import datetime
from typing import Any

import click

from jmsclient.cli.connection import open_connection, url_option
from jmsclient.cli.error_queues import ErrorQueues, physical_destination
from jmsclient.cli.history_scope import HistoryScope, unsearched_histories
from jmsclient.cli.in_doubt import open_store
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.setting_options import history_option, namespace_option
from jmsclient.destination import Destination, display_name
from jmsclient.errors import ConfigurationError
from jmsclient.history import DocumentHistory
from jmsclient.history.names import HistoryNames, match_trigger, unescape
from jmsclient.jms.connection import Connection
from jmsclient.message.sender_ids import jms_ids
from jmsclient.operations.browse import can_hold_messages
from jmsclient.operations.journal_search import workers_in_namespace
from jmsclient.operations.trace import Trace, TraceStep
from jmsclient.operations.traced_service import TracedService

_EXIT_FAILURE = 1
_JSON_ONLY_FIELDS = {"fencing_token", "claimed", "recorded", "history_lost"}
"""Internal fields that the table omits."""


@click.command(short_help="Show the timeline of a message.")
@click.argument("id")
@click.option(
    "--journal",
    "journals",
    multiple=True,
    metavar="FILE",
    help="A worker's journal. May be repeated.",
)
@history_option
@namespace_option
@click.option("--trigger", "triggers", multiple=True, metavar="NAME", help="Not needed: all triggers are searched.")
@click.option("--queue", "queues", multiple=True, metavar="NAME", help="Search only this queue. May be repeated.")
@url_option
@table_option
def trace(
    id: str,  # noqa: A002  # click passes the argument ID under this name
    *,
    journals: tuple[str, ...],
    history: str | None,
    namespace: str,
    triggers: tuple[str, ...],
    queues: tuple[str, ...],
    url: str | None,
    form: str,
) -> int:
    """Show the timeline of the message ID (its message id, uuid property or key).

    Journals supply the workers' steps, the broker the current location, and the history the outcome. Exits with 1 if there is no
    record of the message, or if a source could not be read to its end.

    The command browses every queue, or through a Java client the triggers' and error queues. To get from a
    message id to its key, it needs a journal, or the message must still be on the broker. With a history, a key shows only the
    messages of that service's triggers. For a message on another queue, give its message id.
    """
    if not journals and history is None and url is None:
        raise ConfigurationError("trace needs a data source: give --journal, --history or --url, ideally all three")
    for file in journals:
        if not os.path.isfile(file):
            raise ConfigurationError(f"--journal {file!r}: there is no such file")
    service = TracedService([namespace], has_history=history is not None)
    message_trace = Trace([id, unescape(id), *jms_ids(id)], service)
    with ExitStack() as stack:
        store = names = None
        if history is not None:
            with message_trace.querying("the history"):
                store = stack.enter_context(open_store(history, namespace))
                names = _read_triggers(store, service)
        service.add_triggers(match_trigger(name, service.sources) for name in triggers)
        _read_journals(message_trace, journals, namespace)
        if url is not None:
            with message_trace.querying("the broker"), open_connection(url, "trace") as connection:
                named = list(map(physical_destination, queues))
                message_trace.query_broker(connection, named or _known_destinations(connection, message_trace, history, namespace))
        if store is not None and names is not None:
            with message_trace.querying("the history"):
                if not message_trace.query_history(store, names, sorted(service.sources)):
                    echo(f"the history has no entry for {id} in namespace {namespace}", *HistoryScope(store).hints(), err=True)
                    echo(*sorted(message_trace.no_record_notes), *unsearched_histories(history), err=True)
    echo(*message_trace.gaps, *message_trace.strays, err=True)
    steps = message_trace.steps
    if form == "json":
        print_json_lines(map(_fields, steps))
    elif steps:
        print_table(("time", "told by", "where", "what", "who", "details"), map(_cells, steps))
    else:
        echo(f"no record of {id} in the sources searched; if the handler's log line names a key, trace that", err=True)
    return 0 if steps and not message_trace.is_incomplete else _EXIT_FAILURE


def _read_triggers(store: DocumentHistory, service: TracedService) -> HistoryNames:
    names = HistoryNames(store)
    service.add_triggers(names.triggers)
    service.add_records(names.records)
    return names


def _read_journals(message_trace: Trace, journals: tuple[str, ...], namespace: str) -> None:
    """Read the namespace's lines. If neither a namespace nor a history selects a service, read those of every service."""
    is_selected = message_trace.service.has_history or bool(message_trace.service.names)
    others = message_trace.read_journals(journals, workers_in_namespace(journals, namespace) if is_selected else None)
    message_trace.gaps += [
        f"the journal also has this id for service {name!r}; select it with --namespace" for name in sorted(others)
    ]


def _known_destinations(connection: Connection, message_trace: Trace, history: str | None, namespace: str) -> list[Destination]:
    """Return the broker's destinations. If it cannot list them, return the error queues and the triggers' queues."""
    if connection.capabilities.administration or not connection.capabilities.browse:
        return list(connection.administration.destinations())
    addresses = {address for source in message_trace.service.sources.values() for address in source.addresses}
    queues = [physical_destination(address) for address in sorted(addresses) if can_hold_messages(address)]
    with suppress(ConfigurationError):  # no error queue is known
        queues += ErrorQueues(connection, None, history, namespace).queues
    queues = list(dict.fromkeys(queues))
    searched = ", ".join(map(display_name, queues)) or "none"
    message_trace.gaps.append(f"this connection cannot list the queues (searched: {searched}); name others with --queue")
    return queues


def _fields(step: TraceStep) -> dict[str, Any]:
    return {
        "time": round(step.time, 6),
        "told_by": step.source,
        "where": step.location,
        "what": step.event,
        "who": step.actor,
        **{name: value for name, value in step.details.items() if value is not None},
    }


def _cells(step: TraceStep) -> list[str]:
    timestamp = datetime.fromtimestamp(step.time).isoformat(" ", "milliseconds")
    visible_details = {
        name: value for name, value in step.details.items() if value not in (None, "") and name not in _JSON_ONLY_FIELDS
    }
    details = ", ".join(
        f"{name} {' > '.join(value) if isinstance(value, list) else value}" for name, value in visible_details.items()
    )
    return [timestamp, step.source, display_name(step.location or ""), step.event, step.actor or "", details]
