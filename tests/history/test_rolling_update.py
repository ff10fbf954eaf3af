"""Tests that old and new workers can share a history during a rolling update (TR-34 to TR-37, TR-57, TR-63, TR-87, TR-88).

`versions/` holds archives of the sources that a worker on an embedded broker imports, named after their commits, which a clone
may lack. Replace that of the previous release at each release. The oldest only writes entries for this version to continue.
`tests/scenarios/formats/` has data that the releases between them stored.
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

from jmsclient import Connection, connect
from jmsclient.history import DocumentHistory, open_history
from tests.support.waiting import TIMEOUT, wait_until

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
COMMITS = {"oldest": "3952ea5", "previous": "d92e3027"}

# The oldest release does not support MySQL.
pytestmark = pytest.mark.parametrize(
    "shared_url", ["sqlite", *(pytest.param(kind, marks=pytest.mark.real) for kind in ("redis", "postgresql"))], indirect=True
)
both_directions = pytest.mark.parametrize(("first", "second"), [("previous", "this"), ("this", "previous")])


class WorkerProcess:
    """A worker process of one version. `output` collects the lines that it prints."""

    def __init__(self, sources: list[Path], program: str, *arguments: str) -> None:
        self.output: list[str] = []
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sources))}
        command = [sys.executable, str(HERE / program), *arguments]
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

    def stop(self) -> None:
        """End the worker's input, and wait until it has stopped gracefully."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        assert self.process.wait(TIMEOUT) == 0
        self._reader.join(TIMEOUT)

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
        started.append(WorkerProcess(versions[version], "rolling_program.py", shared_url, namespace))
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


def run_order(sources: list[Path], url: str, namespace: str, failing: str = "") -> list[str]:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sources))}
    command = [sys.executable, str(HERE / "rolling_steps_program.py"), url, namespace, failing]
    return subprocess.check_output(command, text=True, env=environment, timeout=TIMEOUT).splitlines()


@pytest.mark.slow
@pytest.mark.rule("TR-87")
@both_directions
def test_worker_resumes_the_continued_ledger_of_another_version(
    versions: dict[str, list[Path]], shared_url: str, first: str, second: str
) -> None:
    namespace, names = uuid4().hex, [f"ship-{number}" for number in range(40)]
    with open_history(shared_url, namespace=namespace) as history:
        history.trust()
        assert run_order(versions[first], shared_url, namespace, failing="ship-35") == [*names[:36], "parked as step"]
        history.decide_step("orders", "17", done=False, by="on call")
        assert run_order(versions[second], shared_url, namespace) == [*names[35:], "done"]


class Replicas:
    """Workers of several versions that run one ordered trigger, on one broker and one history."""

    def __init__(self, versions: dict[str, list[Path]], broker: Connection, history: DocumentHistory, *urls: str) -> None:
        self.history = history
        self.workers: list[WorkerProcess] = []
        self._versions = versions
        self._broker = broker
        self._urls = urls

    def start(self, version: str, selector: str = "") -> WorkerProcess:
        sources = self._versions[version]
        worker = WorkerProcess(sources, "rolling_order_program.py", *self._urls, self.history.namespace, selector)
        self.workers.append(worker)
        worker.wait_for_lines(f"started from {sources[0]}")
        return worker

    def send(self, *orders: str, fault: str = "") -> None:
        """Send orders, whose first letters are their order keys."""
        for order in orders:
            self._broker.send("orders", order, properties={"uuid": order, "customer": order[0], "fault": fault})

    def wait_until_parked(self, **reasons: str) -> None:
        """Wait until exactly these orders are parked, for these reasons."""

        def parked() -> dict[str, str]:
            return {message.id: message.reason for message in self.history.in_doubt()}

        wait_until(lambda: parked() == reasons, message=lambda: f"parked: {parked()}")

    def decide_charged(self, order: str) -> None:
        self.history.decide_step("orders", order, done=True, by="on call", result=None)

    def effects(self, customer: str) -> list[str]:
        """Return a customer's effects, in the order in which their workers were started."""
        return [line for worker in self.workers for line in worker.output[1:] if line.split()[1].startswith(customer)]


def effects_of(*orders: str) -> list[str]:
    return [f"{step} {order}" for order in orders for step in ("reserve", "charge", "ship")]


@pytest.fixture
def replicas(versions: dict[str, list[Path]], shared_url: str, tmp_path: Path) -> Iterator[Replicas]:
    """Yield replicas that attach to this process's embedded broker. Both versions must speak the same protocol for that."""
    broker_url = f"embedded:?store={tmp_path / 'broker.db'}&attach=yes"
    with connect(broker_url) as broker, open_history(shared_url, namespace=uuid4().hex) as history:
        history.trust()
        replicas = Replicas(versions, broker, history, broker_url, shared_url)
        yield replicas
        for worker in replicas.workers:
            worker.kill()


@pytest.mark.slow
@pytest.mark.rule("TR-87")
@both_directions
def test_step_that_a_kill_left_unfinished_is_not_repeated_by_another_version(replicas: Replicas, first: str, second: str) -> None:
    active = replicas.start(first)
    replicas.send("a1", fault="hang")
    active.wait_for_lines("charge a1")
    successor = replicas.start(second)
    active.kill()
    replicas.wait_until_parked(a1="step")
    assert [step.state for step in replicas.history.steps("orders", "a1")] == ["done", "unfinished"]

    replicas.decide_charged("a1")
    successor.wait_for_lines("ship a1")
    replicas.wait_until_parked()
    successor.stop()
    assert replicas.effects("a") == effects_of("a1")


@pytest.mark.slow
@both_directions
@pytest.mark.parametrize("selectors", [("", ""), ("customer<>'z'", "customer <> 'z'")], ids=["one lease", "announced lease"])
def test_versions_elect_one_replica_and_keep_the_order(
    replicas: Replicas, first: str, second: str, selectors: tuple[str, str]
) -> None:
    orders = {customer: [f"{customer}{number}" for number in range(60)] for customer in "ab"}
    interleaved = [order for pair in zip(*orders.values(), strict=True) for order in pair]
    active = replicas.start(first, selectors[0])
    replicas.send(*interleaved[:2])
    active.wait_for_lines("ship a0", "ship b0")
    standby = replicas.start(second, selectors[1])
    replicas.send(*interleaved[2:20])
    active.wait_for_lines("ship a9", "ship b9")
    assert standby.output[1:] == []

    replicas.send(*interleaved[20:-2])
    active.stop()
    replicas.send(*interleaved[-2:])
    standby.wait_for_lines("ship a59", "ship b59")
    standby.stop()
    for customer, sent in orders.items():
        assert replicas.effects(customer) == effects_of(*sent)
    assert replicas.history.in_doubt() == []


@pytest.mark.slow
@pytest.mark.rule("TR-88")
@both_directions
def test_order_behind_a_parked_step_holds_across_versions(replicas: Replicas, first: str, second: str) -> None:
    active = replicas.start(first)
    replicas.send("a1", fault="timeout")
    replicas.send("a2")
    replicas.wait_until_parked(a1="step", a2="behind")
    successor = replicas.start(second)
    active.stop()

    replicas.send("a1", "a2", "a3", "b1")  # the first two are resends
    successor.wait_for_lines("ship b1")
    replicas.wait_until_parked(a1="step", a2="behind", a3="behind")
    replicas.decide_charged("a1")
    successor.wait_for_lines("ship a3")
    replicas.wait_until_parked()
    successor.stop()
    assert replicas.effects("a") == effects_of("a1", "a2", "a3")
