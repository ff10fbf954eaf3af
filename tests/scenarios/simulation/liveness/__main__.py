"""Runs liveness schedules. See `python -m tests.scenarios.simulation.liveness --help` or `make simulate LIVENESS=1`."""

from __future__ import annotations

import argparse
import ast
import gc
import logging
import multiprocessing
import sys
import time
import warnings
from collections.abc import Iterator
from functools import partial
from typing import Any

from jmsclient.testing.fixture.environment import isolated_settings
from tests.scenarios.simulation.liveness.plan import CONDITIONS
from tests.scenarios.simulation.liveness.schedule import LivenessSchedule
from tests.scenarios.simulation.scheduler import report_unraisable
from tests.scenarios.simulation.world import World


class TraceHandler(logging.Handler):
    """Writes the workers' log to the trace."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        self._world.log("logs:", record.getMessage())


def parse_condition(text: str) -> tuple[str, Any]:
    name, _, value = text.partition("=")
    if name not in CONDITIONS:
        raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(CONDITIONS)}")
    try:
        return name, ast.literal_eval(value)
    except (ValueError, SyntaxError):
        return name, value


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m tests.scenarios.simulation.liveness",
        description="Check that real workers recover from long incidents without help, in simulated time. Exit code 1: a breach.",
    )
    parser.add_argument("--seed", type=int, help="play only this schedule, and print all that happens in it")
    parser.add_argument("--schedules", type=int, default=300, help="how many to play (default: 300)")
    parser.add_argument("--first", type=int, default=0, help="the seed of the first (default: 0)")
    parser.add_argument("--processes", type=int, default=1, help="how many play at once (default: 1; 0: one for each core)")
    parser.add_argument(
        "--set", action="append", default=[], type=parse_condition, metavar="NAME=VALUE", help="fix a condition of plan.py"
    )
    arguments = parser.parse_args()
    if arguments.seed is not None:
        arguments.first, arguments.schedules, arguments.processes = arguments.seed, 1, 1
    return arguments


def run_schedule(arguments: argparse.Namespace, seed: int) -> tuple[str, list[str]]:
    """Return a schedule's summary and its violations."""
    started = time.process_time()
    schedule = LivenessSchedule(seed, dict(arguments.set), prints=arguments.seed is not None)
    logging.basicConfig(level=logging.INFO, handlers=[TraceHandler(schedule.world)], force=True)
    gc.collect()
    gc.disable()  # A finalizer can change the order of threads, and the moment of a collection depends on earlier schedules.
    schedule.play()
    gc.enable()
    summary = f"played {seed} in {time.process_time() - started:.1f} s: {schedule}"
    return summary, [f"seed {seed}: {promise}: {details}" for promise, details in schedule.violations.items()]


def run_schedules(arguments: argparse.Namespace) -> Iterator[tuple[str, list[str]]]:
    seeds = range(arguments.first, arguments.first + arguments.schedules)
    if arguments.processes == 1:
        yield from (run_schedule(arguments, seed) for seed in seeds)
    else:
        with multiprocessing.get_context("fork").Pool(arguments.processes or None) as pool:
            yield from pool.imap(partial(run_schedule, arguments), seeds)


def main() -> int:
    arguments = parse_arguments()
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")  # killed workers leave such coroutines
    sys.unraisablehook = report_unraisable
    gc.freeze()
    failed, started = 0, time.monotonic()
    for summary, violations in run_schedules(arguments):
        failed += bool(violations)
        print(summary, *violations, sep="\n", flush=True)
    hint = "; add --seed N to see what happened" if failed and arguments.seed is None else ""
    print(f"{failed} of {arguments.schedules} schedules failed, in {time.monotonic() - started:.0f} s{hint}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    with isolated_settings("simulated:"):
        sys.exit(main())
