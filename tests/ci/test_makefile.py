"""The Makefile's installation and its selection of tests, with shell scripts in place of pip, Python and pytest."""

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
PROGRAMS = {
    "pip": """case "$* $PIP_CONSTRAINT" in *lupa*) kind=lupa ;; *constraints.txt*) kind=tested ;; *) kind=newest ;; esac
        echo $kind >>attempts
        echo "$*" >>arguments
        case $MISSING in *$kind*) echo "ERROR: no $kind"; exit 1; esac""",
    "python": '[ "$2" = tests.support.capacity ] && echo 7',
    "pytest": 'echo pytest "$@"',
    "uname": "echo ${SYSTEM:-Linux}",
}


@pytest.fixture
def clone(tmp_path):
    folder = tmp_path / "a clone"
    shutil.copytree(ROOT / ".ci", folder / ".ci", copy_function=shutil.copy)
    for name in ("Makefile", "pyproject.toml"):
        shutil.copy(ROOT / name, folder)
    (programs := folder / ".venv/bin").mkdir(parents=True)
    for name, script in PROGRAMS.items():
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    return folder


def make_test(clone, *arguments, code=0, **variables):
    if shutil.which("make") is None:
        pytest.skip("make is not installed")
    environment = {"PATH": f"{clone}/.venv/bin:{os.environ['PATH']}", **variables}
    command = ["make", "-s", "test", "PYTHON=python", *arguments]
    result = subprocess.run(command, cwd=clone, env=environment, capture_output=True, text=True)
    assert result.returncode == code, result.stderr
    return result.stdout


def attempts(clone):
    return (clone / "attempts").read_text().split()


@pytest.mark.parametrize(
    ("versions", "missing", "expected"),
    [
        ("", "", ["tested", "lupa"]),
        ("", "lupa", ["tested", "lupa"]),
        ("", "tested", ["tested", "newest", "lupa"]),
        ("newest", "", ["newest", "lupa"]),
    ],
)
def test_installation_continues_without_the_tested_versions_or_lupa(clone, versions, missing, expected):
    output = make_test(clone, f"VERSIONS={versions}", MISSING=missing)
    assert attempts(clone) == expected
    assert output.count("the tested versions cannot be installed") == (missing == "tested")
    assert output.count("no wheel of lupa") == (missing == "lupa")
    assert "ERROR" not in output


def test_fallback_can_be_forbidden(clone):
    assert "ERROR: no tested" in make_test(clone, "VERSIONS=tested", MISSING="tested", code=2)
    assert attempts(clone) == ["tested"]


def test_installation_is_repeated_only_after_a_failure(clone):
    assert "ERROR: no newest" in make_test(clone, MISSING="tested newest", code=2)
    make_test(clone)
    make_test(clone)
    assert attempts(clone) == ["tested", "newest", "tested", "lupa"]


@pytest.mark.parametrize(
    ("system", "arguments", "is_portable"), [("Linux", "", False), ("Darwin", "-x", True), ("Darwin", "tests/jms", False)]
)
def test_macos_runs_the_portable_tests_and_says_so(clone, system, arguments, is_portable):
    output = make_test(clone, f"ARGS={arguments}", SYSTEM=system)
    assert ("@tests/portable.txt" in output, "only the portable tests" in output) == (is_portable, is_portable)


def test_user_can_set_the_number_of_processes(clone):
    assert "--numprocesses=7 " in make_test(clone)
    assert "--numprocesses=40 " in make_test(clone, PYTEST_XDIST_AUTO_NUM_WORKERS="40")


def test_constraints_pin_every_requirement_and_name_no_registry():
    text = (ROOT / ".ci/constraints.txt").read_text(encoding="utf-8")
    assert "://" not in text
    pinned = {line.partition("==")[0] for line in text.splitlines()}
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    extras = [lines for name, lines in settings["project"]["optional-dependencies"].items() if name not in ("peers", "bench")]
    groups = [settings["build-system"]["requires"], settings["project"]["dependencies"], *extras]
    required = {canonicalize_name(Requirement(line).name) for lines in groups for line in lines}
    assert required - pinned == {"jmsclient"}, "run `make lock`"


def test_every_attempt_installs_only_wheels(clone):
    make_test(clone, MISSING="tested")
    assert ["--only-binary :all:" in line for line in (clone / "arguments").read_text().splitlines()] == [True] * 3


@pytest.mark.parametrize("target", ["setup", ".venv/.installed-jvm"])
def test_setup_and_acceptance_also_try_lupa(clone, target):
    make_test(clone, target)
    assert attempts(clone) == ["tested", "lupa"] * 2


def test_changed_constraints_are_installed(clone):
    make_test(clone)
    make_test(clone, "--what-if=.ci/constraints.txt")
    assert attempts(clone).count("tested") == 2
