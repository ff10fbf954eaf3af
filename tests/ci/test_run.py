"""The stages of `.ci/run` can be listed, run alone and resumed, and its parts of the long tests select each test once."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter

import pytest

from tests.support.docs import ROOT
from tests.support.levels import ALONE_PARTS, PARTS, part_of

TOOLS = [
    "dpkg-query",
    "redis-server",
    "micromamba",
    "javac",
    "mvn",
    "npm",
    "make",
    "python3",
    "jmsclient-tests/python-3.15/bin/actionlint",
]
TOOL = """#!/bin/sh
echo "$(basename "$0") $*" >>"$CALLS"
case "$(basename "$0") $*" in dpkg-query*) echo installed ;; $FAILING) exit 1 ;; esac
"""


class Checkout:
    """A copy of the script, with stand-ins for its programs that record their calls."""

    def __init__(self, folder):
        self.folder, self.reports = folder, folder / "build" / "reports"
        for path in [*(f"bin/{name}" for name in TOOLS), ".venv/bin/python", ".venv/bin/pytest", ".ci/lowest.sh", ".ci/tracers.sh"]:
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).write_text(TOOL)
            (folder / path).chmod(0o755)
        shutil.copy(ROOT / ".ci" / "run", folder / ".ci")
        self.reports.mkdir(parents=True)
        (self.reports / "earlier.xml").touch()

    def run(self, arguments, failing="nothing", **environment):
        tools = self.folder / "bin"
        variables = {"PATH": f"{tools}:{os.environ['PATH']}", "XDG_CACHE_HOME": str(tools), "CALLS": "calls", "FAILING": failing}
        command = ["bash", ".ci/run", *arguments.split()]
        return subprocess.run(command, cwd=self.folder, env=variables | environment, capture_output=True, text=True, check=False)


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def stages_of(result):
    return [line.strip("= ") for line in result.stdout.splitlines() if line.startswith("==")][:-1]


def test_run_without_arguments_runs_the_listed_stages_with_new_reports(checkout):
    result = checkout.run("")
    assert stages_of(result) == checkout.run("--list").stdout.split()
    assert (result.returncode, "all green" in result.stdout) == (0, True)
    assert not (checkout.reports / "earlier.xml").exists()


@pytest.mark.parametrize(
    ("arguments", "stages"),
    [("long lint", "lint long"), ("--from long", "long alone"), ("--full tracers long-rest", "long-rest tracers"), ("setup", "")],
)
def test_partial_run_names_its_stages_and_keeps_the_other_reports(checkout, arguments, stages):
    result = checkout.run(arguments)
    expected = ["packages", "setup", *stages.split()]
    assert stages_of(result) == expected
    assert f"these stages passed: {' '.join(expected)}\n" in result.stdout
    assert (result.returncode, "all green" in result.stdout) == (0, False)
    assert (checkout.reports / "earlier.xml").exists()


@pytest.mark.parametrize(
    ("arguments", "failing", "command"),
    [
        ("", "make*lint*", ".ci/run --from lint"),
        ("", "make?test*", ".ci/run --from quick"),
        ("--full --from wine", "pytest*part=long-scenarios*", ".ci/run --full --from long-scenarios"),
        ("--weekly alone-rest", "pytest*", "JMSCLIENT_TEST_SEED=7 .ci/run --weekly alone-rest"),
        ("lint quick long", "make?test*", ".ci/run quick long"),
        ("long", "make?setup", ".ci/run long"),
    ],
)
@pytest.mark.slow_except(2)
def test_failure_prints_the_command_that_resumes(checkout, arguments, failing, command):
    result = checkout.run(arguments, failing, JMSCLIENT_TEST_SEED="7" if "weekly" in arguments else "")
    assert result.returncode == 1
    assert result.stderr.endswith(f"resume with: {command}\n")


@pytest.mark.parametrize("arguments", ["mysql", "--full long", "--from", "--from lnt", "--from lint quick", "--fast"])
def test_bad_arguments_run_nothing(checkout, arguments):
    result = checkout.run(arguments)
    assert (result.returncode, result.stdout) == (2, "")
    assert "usage: .ci/run" in result.stderr


def test_full_run_has_a_stage_for_each_part(checkout):
    stages = checkout.run("--full --list").stdout.split()
    assert {stage for stage in stages if stage.startswith(("long", "alone"))} == set(PARTS)


def test_only_the_weekly_run_draws_a_seed_and_prints_it(checkout):
    runs = ["setup", "--full setup", "--weekly setup", "--weekly setup"]
    plain, full, first, second = (re.findall(r"JMSCLIENT_TEST_SEED=(\d+)", checkout.run(arguments).stdout) for arguments in runs)
    assert (plain, full, len({*first, *second})) == ([], [], 2)


def test_scenes_with_kills_or_elections_get_two_cores_each(checkout):
    checkout.run("long alone")
    calls = re.findall(r"pytest --numprocesses=(\d+) -m .* and (not alone|alone)", (checkout.folder / "calls").read_text())
    cores = int(subprocess.check_output("nproc"))
    assert calls == [(str(cores + 3), "not alone"), (str((cores + 1) // 2), "alone")]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(900)
def test_parts_together_select_each_long_test_once():
    def collect(*options):
        command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "-m", "real or slow", *options]
        output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
        return Counter(line for line in output.splitlines() if "::" in line)

    long_tests = collect()
    assert {part_of(test) for test in long_tests} == set(PARTS)
    assert collect("-m", "alone") == Counter(test for test in long_tests if part_of(test) in ALONE_PARTS)
    assert collect("--part=long-rest") == Counter(test for test in long_tests if part_of(test) == "long-rest")
