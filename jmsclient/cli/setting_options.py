"""Command line options that fall back to the environment and the settings file (OP-4)."""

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
    """An option that defaults to the setting named by `envvar`, including its `_FILE` variable and the settings file."""


class SettingArgument(_FromSettings, click.Argument):
    """An argument that defaults to a setting, in the same way as a `SettingOption`."""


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
    help="The history's namespace, which jmsclient config shows.  [default: the setting namespace, else default]",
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
    click.option("--workers", type=click.IntRange(min=1), metavar="N", help="Run N processes. From 2 on, a parent restarts them."),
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
    """Add the flags of `jmsclient run`.

    They have no defaults, because a default would override the values in the worker's module.
    """
    for option in reversed(_RUN_FLAGS):
        command = option(command)
    return command


def flags_source(flags: Mapping[str, object]) -> SettingsSource:
    """Return a settings source with the flags that the user passed."""
    values = {key: value for key, value in flags.items() if value not in (None, "")}
    return SettingsSource(values, lambda key: f"--{key.replace('_', '-')}")
