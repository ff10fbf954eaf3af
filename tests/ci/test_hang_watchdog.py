"""Tests `hang_watchdog` and `xdist_scheduler`: a test that hangs or crashes fails alone, and every other test runs once."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

pytestmark = pytest.mark.slow
ROOT = Path(__file__).resolve().parents[2]

CONFTEST = """
import pytest
import tests.support.hang_watchdog

tests.support.hang_watchdog.GRACE = 1.0
"""

DIES = """
import os

def test_before(): pass
def test_dies(): os._exit(7)
def test_behind(): pass
"""

HANGS_IN_C_CODE = """
import collections, itertools, pytest

def test_before(): pass
@pytest.mark.timeout(2)
def test_hangs(): collections.deque(itertools.count(), maxlen=0)
"""

LOSES_THE_SIGNAL = """
import signal, threading, pytest

@pytest.mark.timeout(2)
def test_hangs():
    signal.setitimer(signal.ITIMER_REAL, 0)
    threading.Event().wait()

def test_behind(): pass
"""

TIMES_OUT_BY_THREAD = """
import threading, pytest

@pytest.mark.timeout(1, method="thread")
def test_hangs(): threading.Event().wait()
def test_behind(): pass
"""

HANGS_IN_TEARDOWN = """
import threading, pytest

@pytest.fixture
def room():
    yield
    threading.Event().wait()

@pytest.mark.timeout(5)
def test_fails_and_its_fixture_hangs(room): assert False
def test_behind(): pass
"""

LEAVES_A_THREAD = """
import threading

def test_leaves_a_thread(): threading.Thread(target=threading.Event().wait, name="left").start()
"""

SINGLE_TEST = """
def test_alone(): pass
"""


def run(folder: Path, *arguments: str) -> tuple[int, str]:
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "tests.support.hang_watchdog",
        "-p",
        "xdist.plugin",
        "-p",
        "pytest_timeout",
        "--timeout",
        "60",
        *arguments,
    ]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join((str(ROOT), os.environ.get("PYTHONPATH", "")))}
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"  # loading the other plugins takes longer than these runs
    for name in ("PYTEST_ADDOPTS", "PYTEST_XDIST_WORKER", "PYTEST_XDIST_WORKER_COUNT"):
        environment.pop(name, None)
    result = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100, check=False)
    return result.returncode, result.stdout + result.stderr


def outcomes(report: Path) -> list[tuple[str, bool]]:
    """Return the name of each test and whether it passed. A failure and a teardown error of the same test count once."""
    cases = ElementTree.parse(report).findall(".//testcase")
    passed: dict[str, list[bool]] = {}
    for case in cases:
        name = str(case.get("name")).rsplit("::", 1)[-1]
        passed.setdefault(name, []).append(case.find("failure") is None and case.find("error") is None)
    return sorted((name, all(results)) for name, results in passed.items())


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    return tmp_path


def write(folder: Path, **files: str) -> None:
    for name, text in files.items():
        (folder / f"test_{name}.py").write_text(text)


def test_crashed_process_fails_only_its_current_test(folder: Path) -> None:
    write(folder, dies=DIES, alone=SINGLE_TEST, other="def test_other(): pass\ndef test_another(): pass\n")

    code, output = run(folder, "-p", "tests.support.xdist_scheduler", "-n", "2", "--junitxml=report.xml")

    assert code == 1, output
    assert "1 failed, 5 passed" in output, output
    expected = [
        ("test_alone", True),
        ("test_another", True),
        ("test_before", True),
        ("test_behind", True),
        ("test_dies", False),
        ("test_other", True),
    ]
    assert outcomes(folder / "report.xml") == expected, output


def test_last_failed_reruns_the_crashed_test(folder: Path) -> None:
    write(folder, dies=DIES, alone=SINGLE_TEST)
    run(folder, "-p", "tests.support.xdist_scheduler", "-n", "2")
    write(folder, dies=DIES.replace("os._exit(7)", "pass"))

    code, output = run(folder, "--last-failed", "--last-failed-no-failures=none", "--junitxml=report.xml")

    assert code == 0, output
    assert outcomes(folder / "report.xml") == [("test_dies", True)], output


def test_tests_continue_after_the_only_process_crashes(folder: Path) -> None:
    """The replacement process receives the remaining tests, and starts with a single test."""
    write(
        folder,
        dies="import os\ndef test_dies(): os._exit(7)\n",
        other="def test_other(): pass\n",
        alone=SINGLE_TEST,
        last="def test_last(): pass\n",
    )

    code, output = run(folder, "-p", "tests.support.xdist_scheduler", "-n", "1", "--junitxml=report.xml")

    assert code == 1, output
    assert outcomes(folder / "report.xml") == [
        ("test_alone", True),
        ("test_dies", False),
        ("test_last", True),
        ("test_other", True),
    ], output


@pytest.mark.parametrize(
    ("program", "test_name"),
    [(HANGS_IN_C_CODE, "test_hangs"), (LOSES_THE_SIGNAL, "test_hangs"), (TIMES_OUT_BY_THREAD, "test_hangs")],
    ids=["a call of C", "a lost signal", "a limit by a thread"],
)
def test_hanging_test_is_killed_with_a_stack_trace(folder: Path, program: str, test_name: str) -> None:
    write(folder, hangs=program, alone=SINGLE_TEST)

    code, output = run(folder, "-p", "tests.support.xdist_scheduler", "-n", "2", "--junitxml=report.xml")

    assert code == 1, output
    assert "Timeout (0:00:0" in output, output
    assert f"in {test_name}" in output, "no stack"
    results = outcomes(folder / "report.xml")
    assert [name for name, passed in results if not passed] == [test_name], output
    assert len(results) == 1 + program.count("def test_"), output


def test_teardown_that_hangs_after_a_failure_times_out(folder: Path) -> None:
    write(folder, fails=HANGS_IN_TEARDOWN)

    code, output = run(folder, "--junitxml=report.xml")

    assert code == 1, output
    assert "Timeout (>5.0s)" in output, output
    assert outcomes(folder / "report.xml") == [("test_behind", True), ("test_fails_and_its_fixture_hangs", False)], output


def test_process_that_hangs_at_exit_is_killed(folder: Path) -> None:
    write(folder, leaves=LEAVES_A_THREAD)

    code, output = run(folder)

    assert "1 passed" in output
    assert code == 1, output
    assert "in _shutdown" in output, "no stack"
