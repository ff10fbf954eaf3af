"""`make bench ARGS="--against COMMIT"`: measures the library of this tree and that of another commit in turns.

Both sides run the benchmarks of this tree, so they do the same work, and a new benchmark can measure an old commit. Each side has
its own process, which runs this file: it reads one JSON request per line and writes one JSON response per line.
"""

from __future__ import annotations

import importlib
import json
import logging
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

from bench_pairs import BenchmarkSkipped, Ratio, Size

ROOT = Path(__file__).resolve().parents[2]
LIBRARY = ("jmsclient", "backends")
MEASUREMENT_TIMEOUT = 600
EXIT_TIMEOUT = 20


class CommitError(Exception):
    """Raised if the library of a commit cannot be extracted."""


class TreeProcess:
    """A process that runs measurements on the library in `tree`. It starts on demand, and again after a failure."""

    def __init__(self, label: str, tree: Path) -> None:
        self._label = label
        self._tree = tree
        self._process: subprocess.Popen[str] | None = None

    def measure(self, module: str, name: str, size: Size) -> float:
        """Run our side of a ratio once. Raises BenchmarkSkipped if that fails."""
        process = self._process = self._process or self._start()
        with suppress(BrokenPipeError):  # the missing response reports it
            print(json.dumps([module, name, asdict(size)]), file=process.stdin, flush=True)
        response = json.loads(process.stdout.readline() or '{"failed": "its process exited"}')
        if "skipped" in response:
            raise BenchmarkSkipped(response["skipped"])
        if "failed" in response:
            self.close()  # the measurement may have left threads running
            raise BenchmarkSkipped(f"{self._label} cannot run it: {response['failed']}")
        return response["value"]

    def close(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            try:
                process.communicate(timeout=EXIT_TIMEOUT)
            except subprocess.TimeoutExpired:
                process.kill()
                process.communicate()

    def _start(self) -> subprocess.Popen[str]:
        # The programs that a benchmark starts inherit both variables. Without cached byte code, one side would start more slowly.
        path = os.pathsep.join(map(str, (self._tree, self._tree / "backends", ROOT)))
        environment = {**os.environ, "PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": ""}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return subprocess.Popen([sys.executable, __file__], cwd=self._tree, env=environment, text=True, **pipes)


@contextmanager
def against(commit: str) -> Iterator[Callable[[str, Ratio], Ratio]]:
    """Yield a function that turns a module's ratio into that of this tree to `commit`. Raises CommitError."""
    with tempfile.TemporaryDirectory(prefix="bench-against-") as folder:
        extract_library(commit, Path(folder))
        with closing(TreeProcess("this tree", ROOT)) as ours, closing(TreeProcess(commit, Path(folder))) as theirs:

            def compare(module: str, ratio: Ratio) -> Ratio:
                return replace(
                    ratio,
                    ours=partial(ours.measure, module, ratio.name),
                    theirs=partial(theirs.measure, module, ratio.name),
                    target=None,
                    about={**ratio.about, "against": commit},
                )

            yield compare


def extract_library(commit: str, folder: Path) -> None:
    """Write the library of a commit to `folder`, without changing the repository."""
    git = partial(subprocess.run, cwd=ROOT, capture_output=True, check=True)
    try:
        git(["git", "rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}"])
    except (OSError, subprocess.CalledProcessError) as error:
        raise CommitError(f"git finds no commit {commit!r} in {ROOT}; give a hash, branch or tag, such as HEAD~1") from error
    try:
        archive = git(["git", "archive", commit, *LIBRARY]).stdout
    except subprocess.CalledProcessError as error:
        raise CommitError(f"commit {commit!r} lacks the folder {' or '.join(LIBRARY)}; give a later commit") from error
    subprocess.run(["tar", "-xf", "-"], cwd=folder, input=archive, check=True)
    subprocess.run([sys.executable, "-m", "compileall", "-q", str(folder)], check=False)


def serve() -> None:
    """Run the measurements that stdin requests."""
    requests, responses = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), "w")
    # The benchmarks and their subprocesses must not use these two pipes.
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)

    def respond(**response: Any) -> None:
        responses.write(json.dumps(response) + "\n")
        responses.flush()

    def fail(error: BaseException) -> None:
        respond(failed=f"{type(error).__name__}: {error}")

    # After an error in one of its threads, a measurement would hang or return a meaningless value.
    threading.excepthook = lambda failure: fail(failure.exc_value)
    logging.getLogger("jmsclient").setLevel(logging.ERROR)
    with requests, responses:
        for module, name, size in map(json.loads, requests):
            watchdog = threading.Timer(MEASUREMENT_TIMEOUT, fail, [TimeoutError(f"no result after {MEASUREMENT_TIMEOUT} s")])
            watchdog.start()
            try:
                ratio = next(ratio for ratio in importlib.import_module(module).RATIOS if ratio.name == name)
                respond(value=ratio.ours(Size(**size)))
            except BenchmarkSkipped as reason:
                respond(skipped=str(reason))
            except Exception as error:
                fail(error)
            finally:
                watchdog.cancel()


if __name__ == "__main__":
    serve()
