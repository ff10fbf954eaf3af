"""Finds the examples and runs their tests."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "examples"


def assert_tests_pass(names: list[str], *options: str) -> None:
    """Run the examples' tests from the repository root, as the documentation does, and assert that they pass."""
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *options, *(f"examples/{name}" for name in names)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=200, check=False)
    assert re.search(r"= \d+ passed in ", result.stdout), result.stdout + result.stderr
