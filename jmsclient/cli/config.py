"""`jmsclient config [MODULE:WORKER]`: prints the settings that `jmsclient run` would use, and their sources (OP-4).

The command opens no connection and hides all secrets.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any

import click

from jmsclient.cli.config_checks import check_start, read_ahead_hints, read_ahead_rows, worker_warnings
from jmsclient.cli.config_refusals import raise_refusals
from jmsclient.cli.config_tables import table_rows
from jmsclient.cli.loader import load_worker
from jmsclient.cli.output import echo, print_json_lines, print_table, table_option
from jmsclient.cli.setting_options import flags_source, run_flags
from jmsclient.destination import display_name, with_display_names
from jmsclient.history.document_history import DocumentHistory
from jmsclient.refusals import collecting, independent_check
from jmsclient.settings import (
    SETTINGS,
    LayeredSettings,
    read_settings,
    unknown_variables,
)
from jmsclient.urls.redaction import HIDDEN, redact
from jmsclient.worker import Worker
from jmsclient.worker.trigger_tables import TriggerTables
from jmsclient.worker.worker import config_of


@click.command(short_help="Show each setting and where it comes from.")
@click.argument("address", metavar="[MODULE:WORKER]", required=False)
@run_flags
@table_option
def config(address: str | None, form: str, **flags: object) -> None:
    """Show the settings that `jmsclient run` would use with the same arguments, and their sources. Secrets are hidden.

    With MODULE:WORKER, the command then lists everything that `jmsclient run` would refuse, and fails if there is any. It
    checks no URL parameter or socket.

    Precedence: flags, the module, the environment, then jmsclient.toml or [tool.jmsclient].
    """
    settings = read_settings().overridden_by(flags_source(flags))
    with collecting() as refusals:
        if address is None:
            _print_settings(settings, None, form)
        else:
            worker = load_worker(address, settings["app_dir"])
            config_of(worker).flags = flags_source(flags)
            _print_and_check(settings, worker, form)
    raise_refusals(refusals)


def _print_and_check(settings: LayeredSettings, worker: Worker, form: str) -> None:
    """Print the settings first, because they show where a refused value comes from."""
    with independent_check():
        _print_settings(settings, worker, form)
    with independent_check():
        check_start(worker)
    config_of(worker).broker_urls(None)  # `explain` shares the other checks, but needs no URL


def _print_settings(settings: LayeredSettings, worker: Worker | None, form: str) -> None:
    tables = TriggerTables()
    if worker is None:
        rows = [*(_row(settings, name) for name in SETTINGS), *table_rows(tables, None)]
    else:
        rows = [*_worker_rows(worker, tables), *read_ahead_rows(worker, tables)]
    if form == "json":
        print_json_lines(rows)
    else:
        print_table(("setting", "value", "from"), map(_cells, rows))
    warnings = read_ahead_hints(settings, tables) if worker is None else worker_warnings(worker, tables)
    for warning in (*warnings, *unknown_variables()):
        echo(f"jmsclient: {warning}", err=True)


def overridden_by_code(worker: Worker) -> list[str]:
    """Return a warning for each variable or settings file value that has no effect, because the code sets another value."""
    rows: list[dict[str, Any]] = _worker_rows(worker, TriggerTables())
    rows = [row for row in rows if not _is_history_without_url(worker, row)]
    warnings = [
        f"{override['from']} is ignored, because {with_display_names(row['from'])} sets {row['setting']}"
        + ("" if row["value"] in (None, HIDDEN) else f" to {display_name(str(row['value']))}")
        for row in rows
        if row["from"].startswith(("the module", "trigger "))
        for override in row.get("overrides", ())
        if not override["from"].startswith(("the module", "trigger ")) and _may_differ(row["value"], override["value"])
    ]
    return list(dict.fromkeys(warnings))


def _is_history_without_url(worker: Worker, row: dict[str, Any]) -> bool:
    """Return whether the row is a history on the application's engine. The other commands find that through the setting."""
    history = config_of(worker).settings(row["trigger"])["history"] if row["setting"] == "history" else None
    return isinstance(history, DocumentHistory) and history.durable and history.display_url is None


def _may_differ(value: Any, unparsed: Any) -> bool:
    with suppress(TypeError, ValueError):
        return float(value) != float(unparsed)
    return value == HIDDEN or str(value) != str(unparsed)


def _worker_rows(worker: Worker, tables: TriggerTables) -> list[dict[str, object]]:
    worker_config = config_of(worker)
    settings = worker_config.settings()
    trigger_rows = [
        _row(worker_config.settings(trigger), name, trigger)
        for trigger in worker_config.declared()
        for name in ("history", "concurrency")
        if worker_config.settings(trigger).origin(name) != settings.origin(name)
        or worker_config.settings(trigger).overridden(name) != settings.overridden(name)
    ]
    rows = {name: _row(settings, name) for name in SETTINGS}
    name_row = rows["namespace"]
    rows["namespace"] = _namespace_row(name_row, settings["history"])
    for trigger in worker_config.definitions:
        history = worker_config.settings(trigger)["history"]
        if history is not None and (row := _namespace_row(name_row, history))["value"] != rows["namespace"]["value"]:
            trigger_rows.append(row | {"trigger": trigger})
    if (outbox := worker_config.outbox) is not None and outbox.namespace != rows["namespace"]["value"]:
        rows["outbox"] = {"setting": "outbox.namespace", "trigger": None, "value": outbox.namespace, "from": "Outbox(…)"}
    return [*rows.values(), *trigger_rows, *table_rows(tables, worker)]


def _namespace_row(name_row: dict[str, Any], history: object) -> dict[str, Any]:
    """Return the row of the namespace that a history uses: an object has its own, and a URL gets the worker's name."""
    if not isinstance(history, DocumentHistory) or history.namespace == name_row["value"]:
        return name_row
    row = name_row | {"value": history.namespace, "from": f"{type(history).__name__}(…)"}
    if name_row["from"] != "default":
        row["overrides"] = [{"value": name_row["value"], "from": name_row["from"]}, *name_row.get("overrides", ())]
    return row


def _row(settings: LayeredSettings, name: str, trigger: str | None = None) -> dict[str, object]:
    row = {"setting": name, "trigger": trigger, "value": _display_value(name, settings[name]), "from": settings.origin(name)}
    if overridden := settings.overridden(name):
        row["overrides"] = [{"value": _display_value(name, value), "from": origin} for value, origin in overridden]
    return row


def _cells(row: dict[str, Any]) -> list[str]:
    origin = with_display_names(row["from"])
    if row["trigger"] is not None and not origin.startswith("trigger "):
        origin += f", for trigger {display_name(row['trigger'])!r}"
    for override in row.get("overrides", ()):
        if override["value"] is not None and not _may_differ(row["value"], override["value"]) and HIDDEN not in str(row["value"]):
            origin += f"; also set by {override['from']}"
            continue
        origin += f"; overrides {override['from']}" + (
            "" if override["value"] is None else f" ({display_name(str(override['value']))})"
        )
    return [row["setting"], "-" if row["value"] is None else display_name(str(row["value"])), origin]


def _display_value(name: str, value: object) -> object:
    if value is None or not SETTINGS[name].secret:
        return os.fspath(value) if isinstance(value, os.PathLike) else value
    if name not in ("url", "history"):
        return HIDDEN
    return redact(value) if isinstance(value, str) else f"{type(value).__name__}(…)"
