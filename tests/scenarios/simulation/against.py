"""`make simulate AGAINST=COMMIT`: plays the same schedules in this tree and in a commit, and compares their traces.

Each side runs its own copy of the simulation, because the simulation uses private names of the library.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import zip_longest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CONTEXT_LINES = 8


class ComparisonError(Exception):
    """Raised if one side cannot play its schedules."""


def extract(commit: str, folder: Path) -> None:
    """Write the files of a commit to a new folder, without changing the repository."""
    archive = subprocess.run(["git", "archive", "--end-of-options", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        raise ComparisonError(f"git finds no commit {commit!r} in {ROOT}; give a hash, branch or tag, such as HEAD~1")
    folder.mkdir()
    subprocess.run(["tar", "-xf", "-"], cwd=folder, input=archive.stdout, check=True)
    if not (folder / "tests/scenarios/simulation").is_dir():
        raise ComparisonError(f"commit {commit!r} lacks tests/scenarios/simulation; give a later commit")


def record(tree: Path, runs: list[list[str]], trace: Path) -> None:
    """Run the simulation of `tree` once for each list of arguments, and write the traces to one file."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(tree), str(tree / "backends")]), "PYTHONHASHSEED": "0"}
    with trace.open("w") as output:
        for arguments in runs:
            command = [sys.executable, "-m", "tests.scenarios.simulation", "--trace", *arguments]
            result = subprocess.run(
                command, cwd=tree, env=environment, stdout=output, stderr=subprocess.PIPE, text=True, check=False
            )
            if "schedules failed" not in result.stderr:  # a broken invariant also gives exit code 1, but is part of the trace
                raise ComparisonError(f"the simulation in {tree} did not finish:\n{result.stderr}")


def first_difference(before: Iterable[str], after: Iterable[str]) -> str | None:
    """Describe the first line in which two traces differ, with the lines that lead to it. Return None if they are equal."""
    context: deque[str] = deque(maxlen=CONTEXT_LINES)
    for number, (old, new) in enumerate(zip_longest(before, after, fillvalue="(the trace ends)\n"), 1):
        if old != new:
            return f"the traces differ in line {number}:\n{''.join(context)}- {old}+ {new}"
        context.append(f"  {old}")
    return None


def compare(commit: str, runs: list[list[str]], folder: Path) -> str | None:
    """Record both traces in `folder`, and return their first difference."""
    extract(commit, folder / "tree")
    with ThreadPoolExecutor() as pool:
        earlier = pool.submit(record, folder / "tree", runs, folder / "before")
        record(ROOT, runs, folder / "after")
        earlier.result()
    shutil.rmtree(folder / "tree")
    with (folder / "before").open() as before, (folder / "after").open() as after:
        return first_difference(before, after)


def main() -> int:
    parser = argparse.ArgumentParser("make simulate AGAINST=COMMIT", description="Exit code 1: the traces differ.")
    parser.add_argument("commit")
    parser.add_argument("--schedules", type=int, default=2000, help="how many to play, half of them with two rare features")
    parser.add_argument("--seed", type=int, help="play only this schedule")
    arguments = parser.parse_args()
    if arguments.schedules < 1:
        parser.error("the number of schedules must be at least 1")
    if arguments.seed is None:
        pairs = arguments.schedules // 2
        runs = [["--schedules", str(arguments.schedules - pairs)], ["--pairs", "--schedules", str(pairs)]]
        played = f"{arguments.schedules} schedules"
    else:
        runs = [["--seed", str(arguments.seed)]]
        played = f"seed {arguments.seed}"

    with tempfile.TemporaryDirectory(prefix="simulate-against-") as folder:
        try:
            difference = compare(arguments.commit, runs, Path(folder))
        except ComparisonError as error:
            parser.exit(2, f"{error}\n")
        if difference is None:
            print(f"the traces of {played} are the same as in {arguments.commit}")
            return 0
        kept = shutil.copytree(folder, ROOT / "build" / "traces", dirs_exist_ok=True)
        print(f"{difference}both traces are in {kept}")
        return 1


if __name__ == "__main__":
    sys.exit(main())
