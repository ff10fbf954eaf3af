"""docs/reference/cli.md is current, and the manual lists exactly the settings that exist."""

from __future__ import annotations

import importlib
import re

import click
import pytest

from jmsclient.cli.main import COMMANDS
from jmsclient.cli.setting_options import SettingOption
from jmsclient.settings import SETTINGS, VARIABLES
from tests.support.docs import ROOT, generator

CLI = generator("cli_reference")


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


def test_page_is_current() -> None:
    assert CLI.PAGE.read_text(encoding="utf-8") == CLI.page(), "run: python docs/cli_reference.py"


def test_every_command_has_a_heading_and_names_its_options() -> None:
    sections = dict(re.findall(r"^#+ jmsclient ([^\n]+)\n(.*?)(?=^#|\Z)", CLI.page(), re.MULTILINE | re.DOTALL))
    for name, command in commands():
        flags = [parameter.opts[0] for parameter in command.params if isinstance(parameter, click.Option)]
        assert [flag for flag in flags if f"`{flag}" not in sections[name]] == [], name


@pytest.mark.rule("OP-4")
def test_options_for_settings_also_read_the_settings_file() -> None:
    assert [
        option.name for option in options() if option.envvar in VARIABLES.values() and not isinstance(option, SettingOption)
    ] == []


@pytest.mark.rule("OP-4")
def test_documented_settings_match_the_code() -> None:
    page = (ROOT / "docs" / "howto" / "settings.md").read_text(encoding="utf-8")
    assert set(re.findall(r"^\| `([a-z_]+)`", page, re.MULTILINE)) == set(SETTINGS)


def test_every_option_has_help_text() -> None:
    assert [option.name for option in options() if not option.help] == []
