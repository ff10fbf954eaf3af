"""Runs real workers with injected faults in simulated time. See docs/simulation.md.

The simulation checks TR-34 to TR-39, TR-43, TR-45, TR-49, TR-53, TR-61, TR-70 and IF-18. Each test starts a process, because a
simulation permanently replaces the library's threads and clocks.
"""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import fields
from pathlib import Path

import pytest

from jmsclient import TriggerOptions
from jmsclient.worker.definition import TriggerSettings
from tests.scenarios.simulation.faults import FAULTS
from tests.scenarios.simulation.planted import PLANTED
from tests.scenarios.simulation.settings import COMMON, EXEMPT, FEATURES

ROOT = Path(__file__).parents[3]
SCHEDULES, IN_ONE_TEST = 10_000, 1000


def simulate(*arguments: object, **environment: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.scenarios.simulation", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, check=False)


def assert_no_breach(done: subprocess.CompletedProcess[str]) -> None:
    breaches = [line for line in done.stdout.splitlines() if line.startswith("seed")]
    assert done.returncode == 0, "\n".join([" ".join(done.args), *breaches, done.stderr])


def test_every_trigger_setting_is_drawn_or_exempted_with_a_reason() -> None:
    settings = {*TriggerSettings.__annotations__, *(field.name for field in fields(TriggerOptions))}
    assert settings - {*COMMON, *FEATURES} == set(EXEMPT), (
        "draw each setting in tests/scenarios/simulation/settings.py, or exempt it there"
    )
    assert all(EXEMPT.values())


def test_a_seed_tells_the_same_story_in_another_process_whatever_was_played_before() -> None:
    all_of_them = simulate("--schedules", 60, "--trace", PYTHONHASHSEED="1")
    the_last = simulate("--first", 30, "--schedules", 30, "--trace", PYTHONHASHSEED="2").stdout.splitlines()
    assert_no_breach(all_of_them)
    assert sum(line.endswith("all is calm") for line in the_last) == 30
    assert all_of_them.stdout.splitlines()[-len(the_last) :] == the_last


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", range(0, SCHEDULES, IN_ONE_TEST))
def test_nothing_is_lost_run_twice_unseen_or_stuck(first: int) -> None:
    assert_no_breach(simulate("--first", first, "--schedules", IN_ONE_TEST))


@pytest.mark.slow
def test_every_fault_strikes_and_every_way_of_a_message_is_taken() -> None:
    trace = simulate("--schedules", 300, "--trace").stdout
    expected = [f"FAULT {fault.__name__} " for fault in FAULTS]
    expected += ["[Park", "[Renew", "[Abandon", "puts back", "is to be run", "rollback done", "has no answer from the history"]
    expected += ["outbox settle", "[Join", "in the database: yes", "middleware raises", "middleware suppresses", "source=topic"]
    assert [words for words in expected if words not in trace] == []


def test_each_planted_fault_still_fits_its_function() -> None:
    for fault in PLANTED.values():
        compile(fault.faulty_source(), "planted", "exec")


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTED)
def test_a_fault_that_is_put_back_is_found(name: str) -> None:
    found = simulate("--plant", name, "--near", name)
    assert f": {PLANTED[name].found_by}: " in found.stdout, found.stderr
    seed = found.stdout.splitlines()[-1].split()[1].rstrip(":")
    assert_no_breach(simulate("--near", name, "--seed", seed))  # Without the planted bug, the same schedule must pass.


def test_several_processes_share_the_schedules() -> None:
    assert simulate("--schedules", 4, "--processes", 2).stderr.startswith("0 of 4 schedules failed")
