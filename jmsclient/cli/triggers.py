"""`jmsclient triggers list|suspend|resume|disable|enable`: controls a running worker's triggers through its control socket.

Rules: TR-59, TR-61, TR-65.
"""

from __future__ import annotations

from typing import Any

import click

from jmsclient.cli.in_doubt import current_user
from jmsclient.cli.output import echo, ignored_yes_option, print_json_lines, print_table, table_option
from jmsclient.cli.setting_options import SettingOption
from jmsclient.destination import display_name

COUNTER_COLUMNS = ("new", "duplicate", "in_doubt", "in_progress", "completed", "failed")

control_option = click.option(
    "--control",
    required=True,
    cls=SettingOption,
    metavar="PATH",
    envvar="JMSCLIENT_CONTROL",
    help="The control socket of the worker (run --control).",
)
all_option = click.option("--all", "everything", is_flag=True, help="Every trigger of the worker.")
names_argument = click.argument("names", nargs=-1, metavar="NAME...")


@click.group()
def triggers() -> None:
    """List and control the triggers of a running worker."""


@triggers.command("list")
@control_option
@table_option
def list_triggers(control: str, form: str) -> None:
    """List the worker's triggers with their state, its reason, and counters."""
    statuses = _request(control, "list", ())
    if form == "json":
        print_json_lines(statuses)
    else:
        columns = ("trigger", "state", "reason", *(name.replace("_", " ") for name in COUNTER_COLUMNS), "discarded", "read ahead")
        print_table(columns, [_row(status) for status in statuses])


@triggers.command("suspend")
@names_argument
@all_option
@control_option
@ignored_yes_option
def suspend(names: tuple[str, ...], *, everything: bool, control: str) -> None:
    """Stop fetching messages for trigger NAME until it is resumed or its worker restarts. Buffered messages are still handled."""
    _change_state("suspend", names, everything, control)


@triggers.command("resume")
@names_argument
@all_option
@control_option
@ignored_yes_option
def resume(names: tuple[str, ...], *, everything: bool, control: str) -> None:
    """Resume a suspended or disabled trigger. A trigger suspended by a history outage resumes only when the history recovers."""
    _change_state("resume", names, everything, control)


@triggers.command("disable")
@names_argument
@all_option
@control_option
@click.option(
    "--grace",
    type=click.FloatRange(min=0),
    default=3.0,
    show_default=True,
    metavar="SECONDS",
    help="Time for running handlers to finish.",
)
@ignored_yes_option
def disable(names: tuple[str, ...], *, everything: bool, control: str, grace: float) -> None:
    """Close the consumer of trigger NAME until it is enabled. Buffered and unfinished messages return to the broker."""
    _change_state("disable", names, everything, control, grace)


@triggers.command("enable")
@names_argument
@all_option
@control_option
@ignored_yes_option
def enable(names: tuple[str, ...], *, everything: bool, control: str) -> None:
    """Reopen the consumer of a disabled trigger."""
    _change_state("enable", names, everything, control)


def _change_state(verb: str, names: tuple[str, ...], everything: bool, control: str, grace: float = 3.0) -> None:
    if everything == bool(names):
        raise click.UsageError(f"{verb}: give one NAME or more, or --all")
    for status in _request(control, verb, names, grace):
        reason = f" ({status['reason']})" if status["reason"] and status["reason"] != status["state"] else ""
        echo(f"{display_name(status['name'])} is {status['state']}{reason}")


def _request(control: str, verb: str, names: tuple[str, ...], grace: float = 3.0) -> list[dict[str, Any]]:
    from jmsclient.worker.control import send_request

    return send_request(control, verb, list(names), by=current_user(), grace=grace)


def _state_and_reason(status: dict[str, Any]) -> tuple[str, str]:
    if status["state"] != "enabled" or status.get("role") != "standby":
        return status["state"], status["reason"] or "-"
    from jmsclient.operations.console.text import process_name

    active = status["active_replica"]
    return "standby", f"{process_name(active)} is active" if active else "no replica is active"


def _row(status: dict[str, Any]) -> list[str]:
    buffers = "; ".join(f"{each['policy']}, up to {each['limit']}" for each in status["read_ahead"])
    return [
        display_name(status["name"]),
        *_state_and_reason(status),
        *(f"{status['counters'][name]:.0f}" for name in COUNTER_COLUMNS),
        str(status["discarded"]),
        buffers or "off",
    ]
