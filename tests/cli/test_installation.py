"""After `pip install` on a machine without a compiler, a program can send and receive over AMQP."""

from __future__ import annotations

import os
import shutil
import subprocess
import venv
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PROGRAM = """
import sys

import jmsclient

with jmsclient.connect(sys.argv[1]) as connection:
    session = connection.create_session()
    session.create_producer("queue:///installed").send("it works")
    print(session.create_consumer("queue:///installed").receive(20).text)
"""


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_amqp_works_after_a_plain_install_without_a_compiler(artemis_url: str, tmp_path: Path) -> None:
    """A dependency without wheels, such as python-qpid-proton, would fail this installation with build errors."""
    venv_path = tmp_path / "venv"
    venv.create(venv_path, with_pip=True)
    programs = venv_path / "bin"
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "CC", "CXX"))}
    environment["PATH"] = str(programs)
    assert shutil.which("cc", path=environment["PATH"]) is None

    def run(*arguments: str) -> str:
        result = subprocess.run(
            [str(programs / "python"), *arguments],
            env=environment,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=500,
            check=False,
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    run("-m", "pip", "install", "--quiet", "--disable-pip-version-check", str(ROOT))
    assert run("-W", "error", "-c", PROGRAM, artemis_url).strip() == "it works"
