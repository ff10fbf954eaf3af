"""Tests that old and new workers can share a history during a rolling update (TR-34 to TR-37, TR-57, TR-63).

`versions/` holds archives of the sources that a worker on an embedded broker imports, named after their commits, which a clone
may lack. Replace that of the previous release at each release. The oldest only writes entries for this version to continue.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from jmsclient.history import open_history, step_pages
from jmsclient.history.steps import REPEAT_WARNING, Ledger, StoredStep
from jmsclient.trigger.steps.rules import OTHER_BODY
from tests.support.waiting import TIMEOUT, wait_until

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
COMMITS = {"oldest": "3952ea5", "previous": "8677fca9"}

# The oldest release does not support MySQL.
pytestmark = pytest.mark.parametrize(
    "shared_url", ["sqlite", *(pytest.param(kind, marks=pytest.mark.real) for kind in ("redis", "postgresql"))], indirect=True
)


class WorkerProcess:
    """A worker process of one version. `output` collects the lines that it prints."""

    def __init__(self, sources: list[Path], history: str, namespace: str) -> None:
        self.output: list[str] = []
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sources))}
        command = [sys.executable, str(HERE / "rolling_program.py"), history, namespace]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        self.output += (line.strip() for line in self.process.stdout)

    def send(self, *messages: str) -> None:
        """Send messages, each given as `QUEUE BODY`."""
        assert self.process.stdin is not None
        self.process.stdin.writelines(f"{message}\n" for message in messages)
        self.process.stdin.flush()

    def wait_for_lines(self, *expected: str) -> None:
        """Wait until the worker has printed all the expected lines, in any order."""

        def missing_lines() -> list[str]:
            missing = [line for line in expected if line not in self.output]
            assert not missing or self.process.poll() is None, f"the worker exited; output: {self.output}"
            return missing

        wait_until(lambda: not missing_lines(), message=lambda: f"missing: {missing_lines()}; output: {self.output}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(30)
        self._reader.join(30)
        for pipe in (self.process.stdin, self.process.stdout):
            assert pipe is not None
            pipe.close()


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[Path]]:
    """Return the import path of each version."""
    paths = {"this": [ROOT, ROOT / "backends"]}
    for version, commit in COMMITS.items():
        paths[version] = [tmp_path_factory.mktemp(version)]
        with tarfile.open(HERE / "versions" / f"{commit}.tar.xz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # new in Python 3.11.4
            archive.extractall(paths[version][0])
    return paths


@pytest.fixture
def start(versions: dict[str, list[Path]], shared_url: str) -> Iterator[Callable[[str], WorkerProcess]]:
    """Yield a function that starts a worker of a given version. All workers of a test share one history."""
    started: list[WorkerProcess] = []
    namespace = uuid4().hex

    def start(version: str) -> WorkerProcess:
        started.append(WorkerProcess(versions[version], shared_url, namespace))
        return started[-1]

    start.namespace = namespace  # type: ignore[attr-defined]
    yield start
    for program in started:
        program.kill()


@pytest.mark.slow  # waits for a lease to expire and for the worker to poll for decisions
@pytest.mark.parametrize(("first", "second"), [("previous", "this"), ("this", "previous"), ("oldest", "this")])
def test_worker_continues_from_entries_of_another_version(
    versions: dict[str, list[Path]], start: Callable[[str], WorkerProcess], shared_url: str, first: str, second: str
) -> None:
    with open_history(shared_url, namespace=start.namespace) as history:  # type: ignore[attr-defined]
        history.claim("orders", "doubtful", source="uuid", token="gone", lease=0.0)
        first_worker = start(first)
        first_worker.wait_for_lines(f"imported from {versions[first][0]}")
        first_worker.send("orders done", "orders slow", "orders busy", "orders doubtful", "left half")
        first_worker.wait_for_lines("completed done 1", "run slow 1", "retrying busy 1", "parked doubtful 1", "joined half 1")

        second_worker = start(second)
        second_worker.wait_for_lines(f"imported from {versions[second][0]}")
        second_worker.send("orders done", "orders slow", "orders busy", "right other")
        second_worker.wait_for_lines("duplicate done 1", "in_progress slow 1", "in_progress busy 1", "run half+other 1")

        first_worker.kill()
        second_worker.wait_for_lines("parked slow 1", "run busy 2", "completed busy 2")
        history.decide("orders", "slow", "new", "somebody", source="uuid")
        history.decide("orders", "doubtful", "new", "somebody", source="uuid")
        second_worker.wait_for_lines("run slow 2", "completed slow 2", "run doubtful 2", "completed doubtful 2")
        assert history.in_doubt() == []
    assert not [line for line in second_worker.output if line.startswith("run done")]


def run_order(sources: list[Path], url: str, namespace: str, body: str = "first", failing: str = "") -> list[str]:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sources))}
    command = [sys.executable, str(HERE / "rolling_steps_program.py"), url, namespace, body, failing]
    return subprocess.check_output(command, text=True, env=environment, timeout=TIMEOUT).splitlines()


@pytest.mark.slow
@pytest.mark.rule("TR-87")
def test_previous_release_parks_a_message_with_a_continued_ledger(versions: dict[str, list[Path]], shared_url: str) -> None:
    namespace, names = uuid4().hex, [f"ship-{number}" for number in range(40)]
    with open_history(shared_url, namespace=namespace) as history:
        history.trust()
        assert run_order(versions["this"], shared_url, namespace, failing="ship-35") == [*names[:36], "parked as step"]
        history.decide_step("orders", "17", done=False, by="on call")
        assert run_order(versions["previous"], shared_url, namespace) == ["parked as step"]
        assert [step.state for step in history.steps("orders", "17")] == ["done"] * 35 + ["not_done"]
        history.decide("orders", "17", "new", "on call")
        assert run_order(versions["this"], shared_url, namespace) == [*names[35:], "done"]


@pytest.mark.slow
@pytest.mark.rule("TR-87")
def test_continued_ledger_keeps_the_previous_releases_doubt_about_a_body(versions: dict[str, list[Path]], shared_url: str) -> None:
    namespace = uuid4().hex
    with open_history(shared_url, namespace=namespace) as history:
        history.trust()
        recorded = Ledger(steps={f"ship-{number}": StoredStep("done", 1.0) for number in range(40)}, body="another")
        step_pages.run(step_pages.store(recorded, "orders", "17", ttl=3600.0, caution=0.0), history.exchange)
        assert run_order(versions["previous"], shared_url, namespace) == ["parked as step"]
        assert {step.note for step in history.steps("orders", "17")} == {OTHER_BODY + REPEAT_WARNING}
        assert len(history.steps("orders", "17")) == 40
