"""Runs the tests of the time limits with mysqlclient, which the other tests lack because its installation needs a compiler."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.environment import unavailable
from tests.support.import_path import python_path

pytestmark = [pytest.mark.real, pytest.mark.full, pytest.mark.timeout(900)]
REQUIREMENT = "mysqlclient==2.3.*"
CASES = ("mysqlclient_cases.py", "test_mysql.py::test_silent_connections_are_given_up_but_a_slow_statement_is_not")


def run_module(*arguments):
    return subprocess.run([sys.executable, "-m", *arguments], capture_output=True, text=True, timeout=400, check=False)


@pytest.mark.rule("TR-49")
def test_mysqlclient_gives_up_silent_connections(mysql_url, tmp_path, monkeypatch):
    if (result := run_module("pip", "install", "--quiet", "--target", tmp_path / "packages", REQUIREMENT)).returncode:
        unavailable(f"{REQUIREMENT} needs gcc, pkg-config, libmariadb-dev and python3-dev: {result.stderr[-1000:]}")
    monkeypatch.setenv("PYTHONPATH", python_path(tmp_path / "packages"))
    monkeypatch.setenv("JMSCLIENT_TEST_MYSQL_DRIVER", "MySQLdb")
    monkeypatch.setenv("JMSCLIENT_TEST_MYSQL_URL", mysql_url)
    cases = [Path(__file__).with_name(case) for case in CASES]
    result = run_module("pytest", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'cases'}", *cases)
    assert result.returncode == 0, result.stdout + result.stderr
