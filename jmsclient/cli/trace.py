"""`jmsclient trace ID`: prints the timeline of one message from journals, the broker and the history."""

from __future__ import annotations

import os
from datetime import datetime
from typing import Any

import click

from jmsclient.cli.connection import open_connection, url_option
from jmsclient.cli.history_scope import HistoryScope
from jmsclient.cli.in_doubt import open_store
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.setting_options import history_option, namespace_option
from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.operations.trace import Trace, TraceStep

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
@url_option
@table_option
def trace(
    id: str,  # noqa: A002  # click passes the argument ID under this name
    *,
    journals: tuple[str, ...],
    history: str | None,
    namespace: str,
    triggers: tuple[str, ...],
    url: str | None,
    form: str,
) -> int:
    """Show the timeline of the message ID (its message id or uuid property).

    Journals supply the workers' steps, the broker the current location, and the history the outcome. Exits with 1 if there is
    no record of the message.
    """
    if not journals and history is None and url is None:
        raise ConfigurationError("trace needs a data source: give --journal, --history or --url, ideally all three")
    for file in journals:
        if not os.path.isfile(file):
            raise ConfigurationError(f"--journal {file!r}: there is no such file")
    message_trace = Trace([id], triggers)
    message_trace.read_journals(journals)
    if url is not None:
        with message_trace.querying("the broker"), open_connection(url, "trace") as connection:
            message_trace.query_broker(connection, connection.administration.destinations())
    if history is not None:
        with message_trace.querying("the history"), open_store(history, namespace) as store:
            scope = HistoryScope(store)
            message_trace.triggers.update(dict.fromkeys(sorted(scope.triggers)))
            if not message_trace.query_history(store):
                echo(f"the history has no entry for {id} in namespace {namespace}", *scope.hints(), err=True)
    echo(*message_trace.gaps, err=True)
    steps = message_trace.steps
    if form == "json":
        print_json_lines(map(_fields, steps))
    elif steps:
        print_table(("time", "told by", "where", "what", "who", "details"), map(_cells, steps))
    else:
        echo(f"no record of {id} in the sources searched", err=True)
    return 0 if steps else _EXIT_FAILURE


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
