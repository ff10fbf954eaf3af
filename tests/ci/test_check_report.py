"""CI fails on a crashed test process, a skipped or missing test, and more than three flaky tests."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.environment import needs_lua

check = runpy.run_path(str(Path(__file__).parents[2] / ".ci/check_report.py"))["main"]


def junit(count, content=""):
    cases = "".join(f'<testcase classname="t" name="test_{number}">{content}</testcase>' for number in range(count))
    return f"<testsuites><testsuite>{cases}</testsuite></testsuites>"


@pytest.mark.parametrize(
    ("files", "problem"),
    [
        ({}, None),
        ({"all.again": junit(2), "wine.again": junit(1)}, None),
        ({"all.again": junit(2), "wine.again": junit(2)}, "4 tests were unsteady"),
        ({"all.xml": junit(4)}, "4 of 5 tests ran"),
        ({"all.xml": junit(5, '<skipped message="no server"/>')}, "skipped t::test_0: no server"),
        ({"all.again": junit(1, '<skipped message="no server"/>')}, "skipped t::test_0: no server"),
    ],
)
def test_check_rejects_flaky_skipped_and_missing_tests(tmp_path, capsys, files, problem):
    for name, text in {"all.log": "4 workers [5 items]", "all.xml": junit(5), **files}.items():
        (tmp_path / name).write_text(text)
    assert check(tmp_path) == (1 if problem else 0)
    assert (problem or "") in capsys.readouterr().err


def test_failed_report_of_another_step_does_not_fail_a_resumed_run(tmp_path):
    failed = {"long.log": "[gw0] node down: killed", "long.xml": junit(1), "long.again": junit(9, "<failure/>")}
    for name, text in {"quick.log": "4 workers [5 items]", "quick.xml": junit(5), **failed}.items():
        (tmp_path / name).write_text(text)
    assert check(tmp_path, "quick") == 0
    (tmp_path / "wine.again").write_text(junit(4))
    assert check(tmp_path, "quick") == 1


@pytest.mark.slow
def test_crashed_test_process_fails_ci(tmp_path, capsys):
    (tmp_path / "test_crash.py").write_text("import os\ndef test_crash():\n    os._exit(1)\n")
    with (tmp_path / "all.log").open("w") as log:
        subprocess.run([sys.executable, "-m", "pytest", "-n1", "-pno:django"], cwd=tmp_path, stdout=log, timeout=100, check=False)
    assert check(tmp_path) == 1
    assert "a test process crashed" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("step", "reason", "code"),
    [("python-3.15", needs_lua.kwargs["reason"], 0), ("quick", needs_lua.kwargs["reason"], 1), ("python-3.15", "no server", 1)],
)
def test_only_the_newest_python_may_skip_and_only_for_lua(tmp_path, step, reason, code):
    (tmp_path / f"{step}.log").write_text("1 worker [1 item]")
    (tmp_path / f"{step}.xml").write_text(junit(1, f'<skipped message="{reason}"/>'))
    assert check(tmp_path) == code
