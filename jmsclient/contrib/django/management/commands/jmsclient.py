"""`manage.py jmsclient …`: the command line, with the project's worker, broker and history as defaults."""

from __future__ import annotations

import os
import sys
from argparse import REMAINDER, ArgumentParser
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from jmsclient.cli.main import main
from jmsclient.contrib.django.conf import project_settings
from jmsclient.contrib.django.database import VENDORS, connection_for

WORKER = "jmsclient.contrib.django.main:worker"


class Command(BaseCommand):
    help = "Runs a jmsclient command, such as run, send, outbox or dead-letters. Give no command to list them all."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("args", nargs=REMAINDER, metavar="COMMAND", help="The command and its arguments.")

    def handle(self, *args: str, **options: Any) -> None:
        command, *arguments = _without_django_options(args) or ["--help"]
        if command in ("run", "config", "explain"):
            arguments.insert(0, WORKER)
        variables = _environment_variables(command)
        for name in ("JMSCLIENT_URL", "JMSCLIENT_HISTORY", "JMSCLIENT_NAMESPACE") if command == "run" else ():
            if name in variables and os.environ.get(name) not in (None, "", variables[name]):
                self.stderr.write(f"{name} is ignored, because the JMSCLIENT setting has another value")
        with (
            _patched_environment(variables),
            redirect_stdout(options.get("stdout") or sys.stdout),
            redirect_stderr(options.get("stderr") or sys.stderr),
        ):
            code = main([command, *arguments])
        if code and self._called_from_command_line:
            sys.exit(code)  # the command has already written its error to stderr
        if code:
            raise CommandError(f"jmsclient {command} exited with code {code}", returncode=code)


def _without_django_options(arguments: tuple[str, ...]) -> list[str]:
    """Remove the options that manage.py has already applied, wherever they appear."""
    parser = ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--settings")
    parser.add_argument("--pythonpath")
    return parser.parse_known_args(arguments)[1]


def _environment_variables(command: str) -> dict[str, str]:
    if command in ("config", "explain"):  # the worker has the project's settings, and `config` must not list further sources
        return {}
    settings = project_settings()
    history = settings.history
    if command == "outbox" and connection_for(settings.database).vendor in VENDORS:
        history = f"django:{settings.database}"
    variables = {
        "JMSCLIENT_NAMESPACE": settings.namespace,
        "PYTHONPATH": os.pathsep.join(sys.path),  # the child processes of --workers and --reload do not start through manage.py
    }
    for name, value in (("JMSCLIENT_URL", settings.url), ("JMSCLIENT_HISTORY", history)):
        if value is not None:
            variables |= {name: value, f"{name}_FILE": ""}
    return variables


@contextmanager
def _patched_environment(variables: dict[str, str]) -> Iterator[None]:
    with ExitStack() as cleanup:
        for name, value in variables.items():
            if name in os.environ:
                cleanup.callback(os.environ.update, {name: os.environ[name]})
            else:
                cleanup.callback(os.environ.pop, name, None)
            os.environ[name] = value
        yield
