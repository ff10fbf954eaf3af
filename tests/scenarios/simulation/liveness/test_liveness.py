"""Checks that real workers recover from long incidents without help. See docs/contributing/simulation.md.

Each test starts a process, because a simulation permanently replaces the library's threads and clocks.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.scenarios.simulation.liveness.plan import CONDITIONS, DISRUPTIONS, HOUR, OUTAGES, Plan
from tests.scenarios.simulation.planted import PlantedFault
from tests.support.seeds import seeds

ROOT = Path(__file__).parents[4]
MODULE = "tests.scenarios.simulation.liveness"
SWEPT = 300
FIXED_SEEDS = {
    "a busy line behind a slow history": 1,
    "followers that would fill the history": 37,
    "a broken connection after a joint start": 236,
    "long orders with a flaky carrier": 207,
    "restarts while the carrier refuses": 85,
    "a lookup that fails for hours": 81,
    "restarts without a history": 203,
}
"""Schedules that fail on 0.19.0, each for another reason. A change to the draws of `plan.py` needs new seeds."""

RERUN_WAIT, LINE_BOUND = "trigger.reruns.outlook.seconds_until_rerun", "trigger.pipeline.line_limit.LineLimit._measure"
PLANTED = {
    "reruns end": (81, RERUN_WAIT, "if seconds is None:", "if seconds is None or runs >= 30:", "finishes_in_time"),
    "lines fill the history": (37, LINE_BOUND, "if free is None", "if True", "finishes_in_time"),
    "any line stops all keys": (1, LINE_BOUND, "MAX_LINE_BYTES if", "0 if", "other_keys_go_on"),
    "the alert comes early": (81, "trigger.reruns.outlook.outlook_of_steps", ">= STALLED_RUNS", ">= 3", "alert_is_true"),
    "the alert never comes": (294, "trigger.reruns.outlook.outlook_of_steps", ">= STALLED_RUNS", "< 0", "alert_is_raised"),
}
"""Bugs that the checks must find: the seed, and the arguments of a `PlantedFault`."""


def run(*arguments: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, *map(str, arguments)], cwd=ROOT, capture_output=True, text=True, check=False)


def assert_recovers(seed: int) -> None:
    result = run("-m", MODULE, "--first", seed, "--schedules", 1)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "caught up" in result.stdout


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", FIXED_SEEDS.values(), ids=FIXED_SEEDS)
def test_workers_recover_in_fixed_schedule(seed: int) -> None:
    assert_recovers(seed)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", seeds(12))
def test_workers_recover_in_random_schedule(seed: int) -> None:
    assert_recovers(seed)


def test_plans_of_a_sweep_cover_every_condition_and_fault() -> None:
    plans = [Plan(seed, {}) for seed in range(SWEPT)]
    incidents = [incident for plan in plans for incident in plan.incidents]
    for name, choices in CONDITIONS.items():
        assert {getattr(plan, name) for plan in plans} == set(choices)
    assert {incident.outage for incident in incidents} == set(OUTAGES)
    assert {disruption.kind for incident in incidents for disruption in incident.disruptions} == set(DISRUPTIONS)
    assert any(incident.seconds > 3 * HOUR and len(incident.disruptions) >= 12 for incident in incidents)


def test_each_planted_liveness_fault_still_fits_the_current_source_code() -> None:
    for _, *fault in PLANTED.values():
        compile(PlantedFault(*fault, {}).faulty_source(), "planted", "exec")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", PLANTED)
def test_liveness_mode_finds_planted_fault(name: str) -> None:
    seed, *fault = PLANTED[name]
    program = (
        "import runpy; from tests.scenarios.simulation.planted import PlantedFault; "
        f"PlantedFault(*{fault!r}, {{}}).plant(); runpy.run_module({MODULE!r}, run_name='__main__')"
    )
    result = run("-c", program, "--first", seed, "--schedules", 1)
    assert f"seed {seed}: {fault[-1]}: " in result.stdout, result.stdout + result.stderr


@pytest.mark.slow
@pytest.mark.full
def test_liveness_schedule_is_the_same_alone_and_in_a_sweep() -> None:
    alone, swept = run("-m", MODULE, "--seed", 3), run("-m", MODULE, "--first", 2, "--schedules", 2)
    summaries = [result.stdout.splitlines()[-1].partition(" s: ")[2] for result in (alone, swept)]
    assert "all is calm" in alone.stdout
    assert summaries[0] == summaries[1] != ""
