"""The arguments of `make soak`, and a brief run on all routes."""

import subprocess
import sys

import pytest

from tests.scenarios.soak.__main__ import parse_arguments
from tests.scenarios.soak.worker_process import ROOT
from tests.support.brokers.launching import NotAvailable, die_with_parent, need
from tests.support.environment import unavailable


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("--minutes 0", "--minutes must be at least 1"),
        ("--cuts -1", "--cuts must be from 0 to 10"),
        ("--cuts 11", "--cuts must be from 0 to 10"),
        ("--only kafka", "invalid choice: 'kafka'"),
    ],
)
def test_bad_argument_is_refused(words, error, capsys):
    with pytest.raises(SystemExit, match="2"):
        parse_arguments(words.split())
    assert error in capsys.readouterr().err


@pytest.mark.real
@pytest.mark.full
@pytest.mark.timeout(900)
def test_brief_soak_accounts_for_every_message(tmp_path, monkeypatch):
    try:
        for program in ("java", "mvn", "redis-server"):
            need(program)
    except NotAvailable as reason:
        unavailable(str(reason))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    command = [*die_with_parent(), sys.executable, "-m", "tests.scenarios.soak", "--minutes", "1"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert result.stdout.count("orders: 141 sent = 140 ran") == 3, result.stdout
