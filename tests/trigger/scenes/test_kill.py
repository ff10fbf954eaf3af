"""Kills a worker with SIGKILL between the steps of a delivery (claim, handler, complete, acknowledge), with SQLite and Redis
histories.

The tests verify the table in docs/explanation/guarantees.md (TR-34, TR-37, TR-45, TR-57, TR-63).
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path
from uuid import uuid4

import pytest

from jmsclient import Status, connect
from jmsclient.exporters.journal_check import JournalCheck
from jmsclient.history import State, open_history
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from tests.support.fork_server import run_python
from tests.support.redis_forms import ALL_FORMS, FORMS, redis_url_in_form, worker_url
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("kill_program.py")


def run(
    store: Path, history: str, effects: Path, trigger: str, step: str, *more: str, mode: str = "plain"
) -> subprocess.CompletedProcess[str]:
    command = [str(PROGRAM), str(store), worker_url(history), str(effects), trigger, step, *more]
    return run_python(*command, environment={**os.environ, "KILL_MODE": mode})


REDIS = [pytest.param(form, marks=pytest.mark.real, id=f"redis-{form}") for form in FORMS]


@pytest.fixture(params=["sqlite", *(REDIS if ALL_FORMS else REDIS[:1])])
def history_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "sqlite":
        return f"sqlite:{tmp_path / 'history.db'}"
    return redis_url_in_form(request.getfixturevalue("redis_url"), request.param)


# step -> (the counter that the second worker increments, how often the handler's effect happened)
EXPECTED = {
    "before_claim": ("completed", 1),
    "after_claim": ("parked", 0),
    "after_effect": ("parked", 1),
    "after_complete": ("duplicate", 1),
}


@pytest.mark.rule("TR-37")
@pytest.mark.parametrize("history_url", ["sqlite", *REDIS], indirect=True)
@pytest.mark.parametrize("step", EXPECTED)
def test_message_is_completed_parked_or_a_duplicate_depending_on_when_the_worker_is_killed(
    step: str, history_url: str, tmp_path: Path
) -> None:
    trigger = f"orders-{uuid4().hex}"  # a Redis server is shared by the tests
    store, effects = tmp_path / "shop.db", tmp_path / "effects"
    with connect(f"embedded:kill?store={store}") as connection:
        sent = connection.create_session().create_producer("queue:///orders").send("one", properties={"uuid": uuid4().hex})

    killed = run(store, history_url, effects, trigger, step)
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    second = run(store, history_url, effects, trigger, "never")
    assert second.returncode == 0, second.stderr
    counters = json.loads(second.stdout)

    counter, times = EXPECTED[step]
    assert {name: counters[name] for name in ("completed", "parked", "duplicate")} == {
        "completed": 0,
        "parked": 0,
        "duplicate": 0,
        counter: 1,
    }
    done = effects.read_text().split() if effects.exists() else []
    assert done == [sent] * times
    with open_history(history_url) as history:
        assert len(history.in_doubt(trigger)) == (counter == "parked")
    with connect(f"embedded:kill?store={store}") as connection:  # the queue is empty in every case
        assert connection.create_session().create_consumer("queue:///orders").receive_no_wait() is None
    check = JournalCheck()
    check.read(store.with_name("journal.jsonl").read_text(encoding="utf-8").splitlines())
    assert check.report().findings == []


# step -> (the counter that the second worker increments, how often the handler's effect happened)
EXPECTED_AFTER_DECISION = {
    "before_claim": ("completed", 1),
    "after_claim": ("parked", 0),
    "after_effect": ("parked", 1),
    "after_complete": (None, 1),
}


@pytest.mark.rule("TR-34")
@pytest.mark.parametrize("step", EXPECTED_AFTER_DECISION)
def test_decided_message_is_parked_again_or_completed_if_its_worker_is_killed(step: str, history_url: str, tmp_path: Path) -> None:
    trigger = f"orders-{uuid4().hex}"
    store, effects = tmp_path / "shop.db", tmp_path / "effects"
    content = PlainContent(kind=MessageKind.TEXT, body="one", message_id="ID:1", destination="queue:///orders")
    with open_history(history_url) as history:
        history.park(trigger, "ID:1", token="t", envelope=encode(content), reason="abandoned", delivery_count=2)
        history.decide(trigger, "ID:1", Status.NEW, "ada")

    killed = run(store, history_url, effects, trigger, step)
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    counter, times = EXPECTED_AFTER_DECISION[step]
    # The message can be decided once the dead worker's lease expires, even with no worker running.
    with open_history(history_url) as history:
        if counter == "parked":
            wait_until(lambda: [parked_message.id for parked_message in history.in_doubt(trigger)] == ["ID:1"])
    second = run(store, history_url, effects, trigger, "never", *([] if counter else ["0.5"]))
    assert second.returncode == 0, second.stderr
    counters = json.loads(second.stdout)
    for name in ("completed", "parked", "duplicate"):
        assert counters[name] == (name == counter)
    done = effects.read_text().split() if effects.exists() else []
    assert done == ["ID:1"] * times
    with open_history(history_url) as history:
        assert [parked_message.reason for parked_message in history.in_doubt(trigger)] == (
            ["abandoned"] if counter == "parked" else []
        )


class Shop:
    """Runs worker processes that share a broker store and a history, and inspects the results."""

    def __init__(self, folder: Path, history_url: str, mode: str) -> None:
        self.trigger = f"orders-{uuid4().hex}"  # a Redis server is shared by the tests
        self._store, self._effects = folder / "shop.db", folder / "effects"
        self._history_url, self.mode = history_url, mode

    def send(self, queue: str, body: str, uuid: str, **properties: str) -> None:
        with connect(f"embedded:kill?store={self._store}") as connection:
            connection.create_session().create_producer(queue).send(body, properties={"uuid": uuid, **properties})

    def kill_at(self, step: str) -> None:
        killed = run(self._store, self._history_url, self._effects, self.trigger, step, mode=self.mode)
        assert killed.returncode == -signal.SIGKILL, killed.stderr

    def run_to_completion(self, timeout: str = "10") -> dict[str, float]:
        second = run(self._store, self._history_url, self._effects, self.trigger, "never", timeout, mode=self.mode)
        assert second.returncode == 0, second.stderr
        return {name: value for name, value in json.loads(second.stdout).items() if not name.endswith("_time")}

    def run_briefly(self) -> None:
        """Run a worker for two seconds, whether or not it has messages."""
        done = run(self._store, self._history_url, self._effects, self.trigger, "work", "2", mode=self.mode)
        assert done.returncode == 0, done.stderr

    def retry(self) -> None:
        """Requeue all messages from the error destination."""
        url = f"embedded:kill?store={self._store}"
        run_python("-m", "jmsclient", "dead-letters", "retry", "--all", "--queue", "errors", "--url", url)

    def effects(self) -> list[str]:
        return self._effects.read_text().splitlines() if self._effects.exists() else []

    def waiting(self, queue: str) -> list[str | None]:
        """Consume all messages of the queue and return their bodies."""
        with connect(f"embedded:kill?store={self._store}") as connection:
            consumer = connection.create_session().create_consumer(queue)
            bodies = []
            while (message := consumer.receive_no_wait()) is not None:
                bodies.append(message.text)
            return bodies

    def state(self, uuid: str) -> State | None:
        with open_history(self._history_url) as history:
            entry = history.lookup(self.trigger, uuid, source="uuid")
            return entry.state if entry else None

    def in_doubt(self) -> list[tuple[str, str, int]]:
        with open_history(self._history_url) as history:
            return [
                (parked_message.id, parked_message.reason, parked_message.copies)
                for parked_message in history.in_doubt(self.trigger)
            ]

    def findings(self) -> list[str]:
        check = JournalCheck()
        check.read(self._store.with_name("journal.jsonl").read_text(encoding="utf-8").splitlines())
        return [finding.text for finding in check.report().findings]


@pytest.fixture
def shop(history_url: str, tmp_path: Path, request: pytest.FixtureRequest) -> Shop:
    return Shop(tmp_path, history_url, request.param)


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize("shop", ["retries"], indirect=True)
def test_next_worker_runs_the_next_attempt_after_a_kill_during_the_retry_delay(shop: Shop) -> None:
    uuid = uuid4().hex
    shop.send("orders", "one", uuid)
    shop.kill_at("after_retrying")
    assert (shop.state(uuid), shop.effects()) == (State.RETRYING, [])
    counters = shop.run_to_completion()
    assert (counters["completed"], counters["retrying"], counters["in_doubt"]) == (1, 0, 0)  # attempt 2 runs without another delay
    assert len(shop.effects()) == 1
    assert shop.waiting("orders") == []
    assert shop.findings() == []


@pytest.mark.rule("TR-45")
@pytest.mark.parametrize("shop", ["fails"], indirect=True)
@pytest.mark.parametrize(("step", "copies"), [("after_failed", 1), ("before_complete", 2)])
def test_dead_lettering_interrupted_by_kill_is_finished_without_rerun(shop: Shop, step: str, copies: int) -> None:
    """If the worker is killed after it sent the dead letter, the next worker sends a second copy."""
    uuid = uuid4().hex
    shop.send("orders", "one", uuid)
    shop.kill_at(step)
    assert (shop.state(uuid), len(shop.effects())) == (State.FAILED, 1)
    assert shop.run_to_completion()["dead_lettered"] == 1
    assert (shop.state(uuid), len(shop.effects())) == (State.COMPLETED, 1)
    assert shop.waiting("errors") == ["one"] * copies
    assert shop.waiting("orders") == []
    assert shop.findings() == []


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize("shop", ["fails"], indirect=True)
@pytest.mark.parametrize("step", ["after_failed", "before_complete", "after_complete"])
def test_dead_letter_interrupted_by_kill_runs_once_when_requeued(shop: Shop, step: str) -> None:
    """The result does not depend on the number of dead letters or on when they are requeued."""
    uuid = uuid4().hex
    shop.send("orders", "one", uuid)
    shop.kill_at(step)
    shop.mode = "plain"
    for _ in range(3):
        shop.retry()
        shop.run_briefly()
    assert len(shop.effects()) == 2, "expected one failed run and one successful run"
    assert (shop.waiting("errors"), shop.waiting("orders"), shop.in_doubt()) == ([], [], [])
    assert shop.findings() == []


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize("shop", ["fails"], indirect=True)
@pytest.mark.parametrize(
    ("step", "effects", "in_doubt"),
    [
        ("before_claim", 1, 0),
        ("after_claim", 1, 0),  # the first claim was refused because the history already has the message
        ("after_claim_of_a_dead_letter", 0, 1),
        ("after_effect", 1, 1),
        ("before_complete", 1, 1),
        ("after_complete", 1, 0),
    ],
)
def test_requeued_dead_letter_runs_at_most_once_despite_kill(shop: Shop, step: str, effects: int, in_doubt: int) -> None:
    uuid = uuid4().hex
    shop.send("orders", "one", uuid)
    assert shop.run_to_completion()["dead_lettered"] == 1
    shop.mode = "plain"
    shop.retry()
    shop.kill_at(step)
    shop.run_briefly()
    shop.retry()
    shop.run_briefly()
    assert (len(shop.effects()) - 1, len(shop.in_doubt())) == (effects, in_doubt)
    assert (shop.waiting("errors"), shop.waiting("orders")) == ([], [])
    assert shop.findings() == []


@pytest.mark.rule("TR-34")
@pytest.mark.parametrize("shop", ["plain"], indirect=True)
def test_message_is_parked_only_once_if_the_worker_is_killed_before_acknowledging_it(shop: Shop) -> None:
    uuid = uuid4().hex
    shop.send("orders", "one", uuid)
    shop.kill_at("after_claim")
    shop.kill_at("after_park")
    assert shop.in_doubt() == [(uuid, "abandoned", 0)]
    shop.run_to_completion()
    assert shop.in_doubt() == [(uuid, "abandoned", 1)]
    assert (shop.effects(), shop.waiting("orders")) == ([], [])
    assert shop.findings() == []


@pytest.mark.rule("TR-37")
@pytest.mark.parametrize("shop", ["transacted"], indirect=True)
def test_kill_before_commit_sends_nothing_and_leaves_message_in_doubt(shop: Shop) -> None:
    uuid = uuid4().hex
    shop.send("orders", "one", uuid)
    shop.kill_at("after_effect")
    assert shop.state(uuid) is State.PROCESSING
    assert shop.run_to_completion()["parked"] == 1
    assert shop.in_doubt() == [(uuid, "abandoned", 0)]
    assert (len(shop.effects()), shop.waiting("invoices"), shop.waiting("orders")) == (1, [], [])
    assert shop.findings() == []


@pytest.mark.rule("TR-37")
@pytest.mark.parametrize("shop", ["transacted"], indirect=True)
def test_kill_after_commit_makes_later_copy_in_doubt(shop: Shop) -> None:
    uuid = uuid4().hex
    shop.send("orders", "one", uuid)
    shop.kill_at("before_complete")
    assert shop.state(uuid) is State.PROCESSING
    assert shop.waiting("orders") == []
    shop.send("orders", "one", uuid)
    assert shop.run_to_completion()["parked"] == 1
    assert shop.in_doubt() == [(uuid, "abandoned", 0)]
    assert (len(shop.effects()), shop.waiting("invoices"), shop.waiting("orders")) == (1, ["invoice of one"], [])


@pytest.mark.rule("TR-63")
@pytest.mark.parametrize("shop", ["joins"], indirect=True)
@pytest.mark.parametrize("step", ["before_join", "after_join"])
def test_join_set_runs_once_even_if_the_worker_is_killed_while_adding_a_member(shop: Shop, step: str) -> None:
    order, payment = uuid4().hex, uuid4().hex
    shop.send("orders", "order", order, activation="a1")
    shop.kill_at(step)
    assert shop.state(order) is State.PROCESSING
    shop.send("payments", "payment", payment, activation="a1")
    assert shop.run_to_completion()["completed"] >= 1
    assert shop.effects() == ["order payment"]
    assert (shop.waiting("orders"), shop.waiting("payments"), shop.in_doubt()) == ([], [], [])
