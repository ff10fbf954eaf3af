"""Builds the follow-up commands that a command suggests, so that they work when pasted."""

from __future__ import annotations

import click
from click.core import ParameterSource

from jmsclient.system.shell import command_line, quote_argument
from jmsclient.urls.redaction import redact


def suggest(words: str, *options: str) -> str:
    """Return a command that repeats those of `options`, such as "url", that the user gave to the running command.

    Secrets in URLs are hidden. Values from the environment or the settings file are left out, because they apply again.
    """
    context = click.get_current_context()
    arguments = [words]
    for option in context.command.params:
        flag = option.opts[0]
        name = str(option.name)
        if flag.removeprefix("--") in options and context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            value = str(context.params[name])
            arguments += [flag, quote_argument(redact(value) if option.metavar == "URL" else value, name.upper())]
    return command_line(" ".join(arguments))
