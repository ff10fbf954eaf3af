"""`jmsclient triggers list|suspend|resume|disable|enable`: controls a running worker's triggers through its control socket.

`resume` also ends a hold through the history, without any socket.

Rules: TR-53.3, TR-59, TR-61, TR-65.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import click
from click.core import ParameterSource

from jmsclient.cli.in_doubt import current_user, open_store
from jmsclient.cli.output import echo, ignored_yes_option, print_json_lines, print_table, table_option
from jmsclient.cli.setting_options import SettingOption, history_option, namespace_option
from jmsclient.destination import display_name
from jmsclient.errors import ConfigurationError
from jmsclient.history.names import match_trigger

COUNTER_COLUMNS = ("new", "duplicate", "in_doubt", "in_progress", "completed", "failed")

_control_option = partial(
    click.option,
    "--control",
    cls=SettingOption,
    metavar="PATH",
    envvar="JMSCLIENT_CONTROL",
    help="The control socket of the worker (run --control).",
)
control_option = _control_option(required=True)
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
@_control_option()
@history_option
@namespace_option
@ignored_yes_option
def resume(names: tuple[str, ...], *, everything: bool, control: str | None, history: str | None, namespace: str) -> None:
    """Resume a suspended or disabled trigger. A trigger suspended by a history outage resumes only when the history recovers.

    After an emptied Redis, give --history and --namespace instead of --control. That resumes the trigger in all workers, and
    --all then means every waiting trigger of the namespace.
    """
    names_history = _is_typed("history") or _is_typed("namespace")
    if names_history and _is_typed("control"):
        raise click.UsageError("resume: give either --control, or --history and --namespace")
    if control and not names_history:
        _change_state("resume", names, everything, control)
    elif history:
        _end_holds(names, everything, history, namespace)
    else:
        raise click.UsageError("resume: give --control, or after an emptied Redis --history and --namespace")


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


def _is_typed(option: str) -> bool:
    return click.get_current_context().get_parameter_source(option) is ParameterSource.COMMANDLINE


def _check_selection(verb: str, names: tuple[str, ...], everything: bool) -> None:
    if everything == bool(names):
        raise click.UsageError(f"{verb}: give one NAME or more, or --all")


def _end_holds(names: tuple[str, ...], everything: bool, url: str, namespace: str) -> None:
    """Resume the triggers that wait because their history was emptied. Raises ConfigurationError if one has never waited."""
    _check_selection("resume", names, everything)
    with open_store(url, namespace) as store:
        holds = store.holds
        is_held = {} if holds is None else holds.triggers()
        chosen = [match_trigger(name, is_held) for name in names] or sorted(is_held)
        if holds is None or not chosen or not is_held.keys() >= set(chosen):
            raise ConfigurationError(_not_held_text(chosen, is_held, store.namespace))
        for name in chosen:
            if is_held[name]:
                holds.update(name, None, 0.0, resume=True)
            echo(f"{display_name(name)} {'is resumed in all workers' if is_held[name] else 'was already resumed'}")


def _not_held_text(chosen: list[str], is_held: dict[str, bool], namespace: str) -> str:
    if waiting := ", ".join(repr(display_name(name)) for name in sorted(is_held) if is_held[name]):
        unknown = ", ".join(repr(name) for name in chosen if name not in is_held)
        problem = f"the triggers that wait because the history was emptied are {waiting}, and not {unknown}"
    else:
        problem = "no trigger waits because the history was emptied"
    return f"namespace {namespace!r}: {problem}; check --history and --namespace, or give --control to end another suspension"


def _change_state(verb: str, names: tuple[str, ...], everything: bool, control: str, grace: float = 3.0) -> None:
    _check_selection(verb, names, everything)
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
