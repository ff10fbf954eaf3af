"""Options that stand for settings: where the flag is not given, the environment and the settings file count. Source: rule OP-4."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import click

from jmsclient.settings import LOG_FORMATS, LOG_LEVELS, PREFIX, SettingsSource, read_settings


class _FromSettings(click.Parameter):
    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        value = read_settings()[str(self.envvar).removeprefix(PREFIX).lower()]
        return None if value is None else str(value)


class SettingOption(_FromSettings, click.Option):
    """An option whose `envvar` is the variable of a setting, so that its `_FILE` form and the settings file count, too."""


class SettingArgument(_FromSettings, click.Argument):
    """An argument that is found as a `SettingOption` is."""


history_option = click.option(
    "--history",
    cls=SettingOption,
    metavar="URL",
    envvar="JMSCLIENT_HISTORY",
    help="The worker's history, such as sqlite:history.db.",
)

namespace_option = click.option(
    "--namespace",
    cls=SettingOption,
    metavar="NAME",
    envvar="JMSCLIENT_NAMESPACE",
    help="The worker's name, which is its namespace in the history.  [default: the setting namespace, else default]",
)

_RUN_FLAGS = (
    click.option("--url", metavar="URL", help="Broker URL. Overrides the value in code."),
    click.option("--history", metavar="URL", help="The worker's history, such as sqlite:history.db."),
    click.option(
        "--concurrency",
        type=click.IntRange(min=1),
        metavar="N",
        help="Concurrent handlers per trigger. Overrides the value in code.",
    ),
    click.option("--workers", type=click.IntRange(min=1), metavar="N", help="Run N processes under a parent that restarts them."),
    click.option(
        "--grace", type=click.FloatRange(min=0), metavar="SECONDS", help="Time for running handlers to finish at shutdown."
    ),
    click.option("--control", metavar="PATH", help="Path of the control socket to create for jmsclient triggers."),
    click.option(
        "--http", metavar="HOST:PORT", help="Address for the console, health checks and metrics. A bare port binds to 127.0.0.1."
    ),
    click.option("--http-tokens-file", metavar="FILE", help="Tokens for the console and /metrics: one NAME:TOKEN per line."),
    click.option("--app-dir", metavar="FOLDER", help="Folder that contains MODULE. Default: the current one."),
    click.option(
        "--log-level",
        type=click.Choice(LOG_LEVELS, case_sensitive=False),
        help="Minimum level to log to stderr. Default: info.",
    ),
    click.option("--log-format", type=click.Choice(LOG_FORMATS), help="Plain text (default), or one JSON object per line."),
)


def run_flags(command: Callable[..., Any]) -> Callable[..., Any]:
    """The flags of `run`. They have no defaults here, because what the module says comes between a flag and the environment."""
    for option in reversed(_RUN_FLAGS):
        command = option(command)
    return command


def flags_source(flags: Mapping[str, object]) -> SettingsSource:
    """The flags of `run_flags` that were given."""
    values = {key: value for key, value in flags.items() if value not in (None, "")}
    return SettingsSource(values, lambda key: f"--{key.replace('_', '-')}")
