"""Runs schedules of the simulation. See `python -m tests.scenarios.simulation --help` or `make simulate`."""

from __future__ import annotations

import argparse
import gc
import logging
import multiprocessing
import sys
import time
import warnings
from collections.abc import Iterator
from functools import partial

from jmsclient.testing.fixture.environment import isolated_settings
from tests.scenarios.simulation.planted import PLANTED
from tests.scenarios.simulation.schedule import Schedule
from tests.scenarios.simulation.scheduler import report_unraisable
from tests.scenarios.simulation.settings import FEATURES, RARE_PAIRS


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m tests.scenarios.simulation",
        description="Run real workers among faults in simulated time. Exit code 1: a breach.",
    )
    parser.add_argument("--seed", type=int, help="play only this schedule, and print all that happens in it")
    parser.add_argument("--schedules", type=int, default=1000, help="how many to play (default: 1000)")
    parser.add_argument("--first", type=int, default=0, help="the seed of the first (default: 0)")
    parser.add_argument("--processes", type=int, default=1, help="how many play at once (default: 1; 0: one for each core)")
    parser.add_argument("--trace", action="store_true", help="print all that happens in each schedule")
    parser.add_argument(
        "--plant", choices=PLANTED, metavar="FAULT", help="put a fault of planted.py back, and stop when it is found"
    )
    parser.add_argument("--outbox", action="store_true", help="play only triggers with outbox=True")
    parser.add_argument(
        "--with", dest="features", action="append", default=[], choices=FEATURES, metavar="FEATURE", help="always draw this feature"
    )
    parser.add_argument("--pairs", action="store_true", help="always draw two rare features, another pair for each seed")
    parser.add_argument("--near", choices=PLANTED, metavar="FAULT", help="keep to the circumstances in which that fault shows")
    arguments = parser.parse_args()
    if arguments.seed is not None:
        arguments.first, arguments.schedules, arguments.trace = arguments.seed, 1, True
    return arguments


def run_schedule(arguments: argparse.Namespace, seed: int) -> list[str]:
    fixed = PLANTED[arguments.near].circumstances if arguments.near else {}
    if arguments.outbox:
        fixed = {**fixed, "outbox": True, "transacted": False, "outputs": 2}
    pair = RARE_PAIRS[seed % len(RARE_PAIRS)] if arguments.pairs else ()
    gc.disable()  # A finalizer can change the order of threads, and the moment of a collection depends on earlier schedules.
    schedule = Schedule(seed, fixed, [*arguments.features, *pair])
    gc.enable()
    if arguments.trace:
        print(*schedule.trace, sep="\n")
    return [f"seed {seed}: {violation}" for violation in schedule.violations]


def run_schedules(arguments: argparse.Namespace) -> Iterator[list[str]]:
    seeds = range(arguments.first, arguments.first + arguments.schedules)
    if arguments.processes == 1 or arguments.trace:
        yield from (run_schedule(arguments, seed) for seed in seeds)
    else:
        with multiprocessing.get_context("fork").Pool(arguments.processes or None) as pool:
            yield from pool.imap(partial(run_schedule, arguments), seeds, chunksize=100)


def main() -> int:
    arguments = parse_arguments()
    logging.disable()
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")  # killed workers leave such coroutines
    sys.unraisablehook = report_unraisable
    gc.freeze()
    gc.set_threshold(50_000, 2, 2)  # A schedule's objects live until it ends, so earlier collections would free nothing.
    if planted := PLANTED.get(arguments.plant):
        planted.plant()
    total, failed, started = 0, 0, time.monotonic()
    for violations in run_schedules(arguments):
        total += 1
        if violations:
            failed += 1
            print(*violations, sep="\n", flush=True)
        if planted and any(planted.found_by in violation for violation in violations):
            break
    hint = "; add --seed N to see what happened" if failed and not arguments.trace else ""
    print(f"{failed} of {total} schedules failed, in {time.monotonic() - started:.0f} s{hint}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    with isolated_settings("simulated:"):
        sys.exit(main())
