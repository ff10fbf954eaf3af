"""Runs a service under bursts, quiet spells and cut connections, accounts for every message, and looks for leaks.

Each route gets its own broker, Redis and worker. The routes run side by side.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from tests.scenarios.soak.route import ROUND_SECONDS, ROUTES, report
from tests.scenarios.soak.verdicts import MIN_SAMPLES
from tests.scenarios.soak.worker_process import ROOT
from tests.support.brokers.launching import die_with_parent

MAX_CUTS = 10
SETUP_TIMEOUT = 600
"""The seconds that a route gets for downloads, its start and its accounting."""
STOP_TIMEOUT = 20


def parse_arguments(words=None):
    parser = argparse.ArgumentParser(prog="make soak", description=__doc__, epilog='Example: make soak ARGS="--minutes 30"')
    parser.add_argument("--minutes", type=int, default=10, help=f"default: 10; finding a leak takes at least {MIN_SAMPLES}")
    parser.add_argument("--only", nargs="+", choices=ROUTES, default=list(ROUTES), help="routes to run, by their URL scheme")
    parser.add_argument("--cuts", type=int, default=3, help="cuts of the worker's connections per minute; default: 3")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if all routes pass")
    arguments = parser.parse_args(words)
    if arguments.minutes < 1:
        parser.error("--minutes must be at least 1")
    if not 0 <= arguments.cuts <= MAX_CUTS:
        parser.error(f"--cuts must be from 0 to {MAX_CUTS}")
    return arguments


def run_routes(routes, root, minutes, cuts):
    """Run each route in a process group of its own, and return the routes that failed."""
    # The user's own settings, such as a namespace, must not reach the worker.
    environment = {name: value for name, value in os.environ.items() if not _is_setting(name)}
    environment["JMSCLIENT_JVM_OPTIONS"] = "-XX:TieredStopAtLevel=1"
    deadline = time.monotonic() + SETUP_TIMEOUT + 1.5 * minutes * ROUND_SECONDS
    processes = {}
    try:
        for route in routes:
            command = [sys.executable, "-m", "tests.scenarios.soak.route", route, root / route, str(minutes), str(cuts)]
            with (root / f"{route}.log").open("wb") as log:
                processes[route] = subprocess.Popen(
                    [*die_with_parent(), *command], cwd=ROOT, env=environment, stderr=log, start_new_session=True
                )
        return [route for route, process in processes.items() if not _passes(route, process, deadline)]
    finally:
        _stop(processes.values())


def _is_setting(variable):
    return variable.startswith("JMSCLIENT_") and not variable.startswith("JMSCLIENT_TEST_")


def _passes(route, process, deadline):
    try:
        return process.wait(max(0, deadline - time.monotonic())) == 0
    except subprocess.TimeoutExpired:
        report(route, "FAILED: the run is far behind its schedule; it hangs, or the machine is overloaded")
        return False


def _stop(processes):
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a second Ctrl-C must not leave servers running
    for process in processes:
        process.terminate()
    for process in processes:
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_TIMEOUT)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def main():
    arguments = parse_arguments()
    routes = [route for route in ROUTES if route in arguments.only]
    root = Path(tempfile.mkdtemp(prefix="jmsclient-soak-"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"Logs: {root}\nStarting the servers for {', '.join(routes)}. Each route reports once a minute.\n", flush=True)
    try:
        failed = run_routes(routes, root, arguments.minutes, arguments.cuts)
    except KeyboardInterrupt:
        print(f"\nInterrupted, so there is no result. The logs are in {root}.")
        return 130
    if failed:
        print(f"\nFailed: {', '.join(failed)}. The logs are in {root}.")
        return 1
    print(f"\nPassed: {', '.join(routes)}.")
    if not arguments.keep:
        shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
