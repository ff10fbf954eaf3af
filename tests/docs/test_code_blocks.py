"""Runs the Python blocks of the README and the docs, in page order and in a temporary folder.

A block marked `python file=NAME` is saved under that name and imported, and a `toml file=NAME` is saved.
Any other block runs as a program. The output of a block
marked `python prints` must equal the next `text` block. Shell lines that call `jmsclient` must pass the command's argument parser.
"""

from __future__ import annotations

import importlib
import shlex
from itertools import takewhile
from pathlib import Path

import click
import pytest

from jmsclient.cli.main import COMMANDS
from tests.support.docs import CHAPTERS, ROOT, Block, blocks, documents, write_guide_files
from tests.support.fork_server import run_python

WITH_PYTHON = [path for path in documents() if any(block.language == "python" for block in blocks(path))]
SHELL_LINES = [
    (str(path.relative_to(ROOT)), line)
    for path in documents()
    for block in blocks(path)
    if block.language == "shell"
    for line in block.text.replace("\\\n", "").splitlines()
    if line.startswith("jmsclient ")
]


def run(block: Block, folder: Path) -> str:
    if block.file is not None:
        (folder / block.file).write_text(block.text, encoding="utf-8")
        text = f"import {Path(block.file).stem}"
    else:
        text = block.text
    result = run_python("-c", text, folder=folder)
    assert result.returncode == 0, f"{block.document.name}, line {block.line}:\n{block.text}\n{result.stdout}{result.stderr}"
    return result.stdout


@pytest.mark.parametrize("document", [pytest.param(path, id=str(path.relative_to(ROOT))) for path in WITH_PYTHON])
@pytest.mark.slow
def test_python_blocks_run(document: Path, tmp_path: Path) -> None:
    if document in CHAPTERS:  # a chapter imports the files of the earlier ones
        write_guide_files(tmp_path, CHAPTERS.index(document))
    page_blocks = blocks(document)
    for index, block in enumerate(page_blocks):
        if block.language == "toml" and block.file is not None:
            (tmp_path / block.file).write_text(block.text, encoding="utf-8")
        elif block.language == "python":
            printed = run(block, tmp_path)
            if "prints" in block.words:
                assert printed == next(following.text for following in page_blocks[index:] if following.language == "text")


def parser_error(line: str) -> str | None:
    """Return the parser's error for a shell line, or None. The parser raises exceptions of many types."""
    _, name, *arguments = takewhile(lambda word: word != ">", shlex.split(line, comments=True))
    try:
        module, _, attribute = COMMANDS[name].partition(":")
        command: click.Command = getattr(importlib.import_module(module), attribute)
        while isinstance(command, click.Group):
            command = command.commands[arguments.pop(0)]
        command.make_context(name, arguments)
    except Exception as error:
        return repr(error)
    return None


def test_documented_shell_commands_parse() -> None:
    assert [(document, line, reason) for document, line in SHELL_LINES if (reason := parser_error(line))] == []


def test_parser_rejects_unknown_commands_and_options() -> None:
    assert parser_error("jmsclient send orders x") is None
    for wrong in ("jmsclient fly", "jmsclient send --fly x y", "jmsclient history fly"):
        assert parser_error(wrong), wrong


def test_python_blocks_and_shell_lines_are_found() -> None:
    assert ROOT / "README.md" in WITH_PYTHON
    assert SHELL_LINES
