"""A user's type checker accepts each working form of a resolver, and refuses the mistaken ones."""

import subprocess
import sys
from pathlib import Path

import pytest

PROGRAM = Path(__file__).with_name("typed_settings.py")


@pytest.mark.slow
@pytest.mark.timeout(600)  # without its cache, mypy reads the whole library
def test_type_checker_refuses_only_mistaken_resolvers():
    result = subprocess.run([sys.executable, "-m", "mypy", PROGRAM], cwd=PROGRAM.parents[2], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
