"""docs/reference/cli.md lists exactly the commands, options and environment variables that exist."""

from __future__ import annotations

import importlib
import re

import click
import pytest

from jmsclient.cli.main import COMMANDS
from jmsclient.cli.setting_options import SettingOption
from jmsclient.settings import SETTINGS, VARIABLES
from tests.support.docs import ROOT

PAGE = (ROOT / "docs" / "reference" / "cli.md").read_text(encoding="utf-8")


def commands() -> list[tuple[str, click.Command]]:
    all_commands = []
    for name, target in COMMANDS.items():
        module, _, attribute = target.partition(":")
        command: click.Command = getattr(importlib.import_module(module), attribute)
        if isinstance(command, click.Group):
            all_commands += [(f"{name} {part}", subcommand) for part, subcommand in command.commands.items()]
        else:
            all_commands.append((name, command))
    return all_commands


def options() -> list[click.Option]:
    return [parameter for _, command in commands() for parameter in command.params if isinstance(parameter, click.Option)]


def test_every_command_has_a_heading() -> None:
    for name, _ in commands():
        assert f"`jmsclient {name}" in PAGE


def test_documented_options_match_the_commands() -> None:
    documented = set(re.findall(r"^\| `(--[a-z-]+)", PAGE, re.MULTILINE))
    assert documented == {option.opts[0] for option in options()}


def test_documented_environment_variables_match_the_commands() -> None:
    documented = set(re.findall(r"`(JMSCLIENT_[A-Z_]+)`", PAGE))
    run_variables = {VARIABLES[parameter.name] for parameter in dict(commands())["run"].params if parameter.name in VARIABLES}
    assert documented == run_variables | {option.envvar for option in options() if option.envvar}


@pytest.mark.rule("OP-4")
def test_options_for_settings_also_read_the_settings_file() -> None:
    assert [
        option.name for option in options() if option.envvar in VARIABLES.values() and not isinstance(option, SettingOption)
    ] == []


@pytest.mark.rule("OP-4")
def test_documented_settings_match_the_code() -> None:
    page = (ROOT / "docs" / "reference" / "settings.md").read_text(encoding="utf-8")
    assert set(re.findall(r"^\| `([a-z_]+)`", page, re.MULTILINE)) == set(SETTINGS)


def test_every_option_has_help_text() -> None:
    assert [option.name for option in options() if not option.help] == []
