"""Tests that a child process forked by application code exits when that code returns to the library.

The child must not act as a second worker: it runs, sends, settles and records nothing. This holds for every kind of callback, and
`multiprocessing` works normally.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = Path(__file__).with_name("fork_program.py")
EXIT_CODES = {"return": 0, "raise": 1, "exit": 7}
EXIT_CODES_AFTER_AWAIT = {"return": 1, "raise": 1, "exit": 7}
"""The child's exit code for each message body, if the child awaits and so returns to the event loop."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Run the program once for all scenarios and return the folder with its logs."""
    directory = tmp_path_factory.mktemp("forks")
    done = subprocess.run([sys.executable, str(PROGRAM), str(directory)], timeout=240, check=False)
    assert done.returncode == 0, {path.name: path.read_text() for path in directory.glob("*.err")}
    return directory


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.parametrize(
    ("scenario", "codes", "sends"),
    [
        ("inline", EXIT_CODES, False),
        ("threads", EXIT_CODES, False),
        ("quick", EXIT_CODES, False),
        ("delivery", EXIT_CODES, True),
        ("batch", EXIT_CODES, True),
        ("transacted", EXIT_CODES, True),
        ("async", EXIT_CODES, True),
        ("awaiting", EXIT_CODES_AFTER_AWAIT, False),
        ("pool", {"return": 6, "raise": 5, "exit": 4}, False),
        ("resolver", EXIT_CODES, False),
        ("activation", EXIT_CODES, False),
        ("monitor", EXIT_CODES, False),
        ("listener", EXIT_CODES, False),
    ],
)
@pytest.mark.slow
def test_forked_child_exits_on_return_from_application_code(
    folder: Path, scenario: str, codes: dict[str, int], sends: bool
) -> None:
    expected = [f"ran {body}" for body in codes] + [f"{body} {code}" for body, code in codes.items()]
    expected += ["left []", f"sent {sorted(codes) if sends else []}"]
    assert sorted((folder / scenario).read_text().splitlines()) == sorted(expected)
    stderr = (folder / f"{scenario}.err").read_text()
    assert ("ValueError: raised in the child" in stderr) == (scenario != "pool")
    assert ("a forked child cannot await" in stderr) == (scenario == "awaiting")
