"""Runs real workers with injected faults in simulated time. See docs/contributing/simulation.md.

The simulation checks TR-34 to TR-39, TR-43, TR-45, TR-49, TR-53, TR-61, TR-70, TR-87, TR-88 and IF-18. Each test starts a process,
because a simulation permanently replaces the library's threads and clocks.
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
from tests.scenarios.simulation.settings import COMMON, EXEMPT, FEATURES, RARE_PAIRS
from tests.support.seeds import SEED

ROOT = Path(__file__).parents[3]
SCHEDULES, SCHEDULES_PER_TEST = 3000, 500


def simulate(*arguments: object, **environment: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.scenarios.simulation", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, check=False)


def assert_no_violation(result: subprocess.CompletedProcess[str]) -> None:
    violations = [line for line in result.stdout.splitlines() if line.startswith("seed")]
    assert result.returncode == 0, "\n".join([" ".join(result.args), *violations, result.stderr])


def test_every_trigger_setting_is_randomized_or_explicitly_exempt() -> None:
    settings = {*TriggerSettings.__annotations__, *(field.name for field in fields(TriggerOptions))}
    assert settings - {*COMMON, *FEATURES} == set(EXEMPT), (
        "draw each setting in tests/scenarios/simulation/settings.py, or exempt it there"
    )
    assert all(EXEMPT.values())


@pytest.mark.slow
def test_seed_gives_same_trace_regardless_of_earlier_schedules() -> None:
    full_run = simulate("--schedules", 60, "--trace", PYTHONHASHSEED="1")
    second_half = simulate("--first", 30, "--schedules", 30, "--trace", PYTHONHASHSEED="2").stdout.splitlines()
    assert_no_violation(full_run)
    assert sum(line.endswith("all is calm") for line in second_half) == 30
    assert full_run.stdout.splitlines()[-len(second_half) :] == second_half


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", range(0, SCHEDULES, SCHEDULES_PER_TEST))
def test_random_schedules_violate_no_invariant(first: int) -> None:
    assert_no_violation(simulate("--first", SEED + first, "--schedules", SCHEDULES_PER_TEST))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(600)
def test_pairs_of_rare_features_violate_no_invariant() -> None:
    assert_no_violation(simulate("--pairs", "--schedules", 3 * len(RARE_PAIRS)))


@pytest.mark.slow
def test_schedules_cover_every_fault_and_message_path() -> None:
    trace = simulate("--schedules", 300, "--trace").stdout
    expected = [f"FAULT {fault.__name__} " for fault in FAULTS]
    expected += ["[Park", "[Renew", "[Abandon", "puts back", "is to be run", "rollback done", "has no answer from the history"]
    expected += ["outbox settle", "[Join", "in the database: yes", "middleware raises", "middleware suppresses", "source=topic"]
    expected += ["outbox release_due", "subscription=billing", "stream=True", "on_loop=True"]
    expected += ["java_client=True", "enabled=False", "suspend_after=2", "answers a duplicate"]
    expected += ["answer lost", "request lost", "handler lookup", "waits_in_line"]
    assert [details for details in expected if details not in trace] == []


def test_each_planted_fault_still_fits_the_current_source_code() -> None:
    for fault in PLANTED.values():
        compile(fault.faulty_source(), "planted", "exec")


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTED)
def test_simulation_finds_planted_fault(name: str) -> None:
    result = simulate("--plant", name, "--near", name)
    assert f": {PLANTED[name].found_by}: " in result.stdout, result.stderr
    seed = result.stdout.splitlines()[-1].split()[1].rstrip(":")
    assert_no_violation(simulate("--near", name, "--seed", seed))  # Without the planted bug, the same schedule must pass.


@pytest.mark.slow
def test_schedules_run_in_several_processes() -> None:
    assert simulate("--schedules", 4, "--processes", 2).stderr.startswith("0 of 4 schedules failed")
