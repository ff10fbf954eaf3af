"""Follows the Flask example's README: migrates the database, places an order, runs the worker, and runs the tests."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import pytest

from tests.support.cli import (
    CommandLine,
    jmsclient,  # noqa: F401
)
from tests.support.docs import ROOT, blocks
from tests.support.fork_server import run_python
from tests.support.pytest_runner import run_pytest

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples" / "flask"
BLOCKS = blocks(EXAMPLE / "README.md")


def commands(program: str) -> list[list[str]]:
    """Return the arguments of the README's shell lines that call a program."""
    lines = [shlex.split(line) for block in BLOCKS if block.language == "shell" for line in block.text.splitlines()]
    return [arguments for name, *arguments in lines if name == program]


def python(folder: Path, program: str) -> None:
    result = run_python("-c", program, folder=folder)
    assert result.returncode == 0, result.stdout + result.stderr


def test_flask_application_migrates_runs_and_passes_its_tests(jmsclient: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    monkeypatch.delenv("DATABASE_URL", raising=False)
    folder = jmsclient.folder
    shutil.copytree(EXAMPLE, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.db*"))
    migrate = commands("alembic")
    ((*_, order),) = commands("curl")
    program = f"""
from alembic.config import main

for arguments in {[*migrate, ["check"]]!r}:
    main(arguments)

from shop import app
assert app.test_client().post("/orders", data={order!r}, content_type="application/json").status_code == 201
"""
    python(folder, program)

    (run,) = commands("jmsclient")
    jmsclient.start(*run).wait_for(next(block.text.strip() for block in BLOCKS if block.language == "text"))

    assert "2 passed" in run_pytest(folder)
