"""A decided message runs in a worker with its selector and broker, and stays listed while no worker takes it."""

import json

import pytest

from jmsclient import Delivery, InDoubtError, Worker, connect
from jmsclient.cli.main import main
from jmsclient.history import open_history, parked_status
from jmsclient.history.trigger_records import RecordedRun
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import decode, encode, replace_origin
from jmsclient.selector import Selector
from jmsclient.trigger.pipeline import parked
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-34")
Q = "queue:///orders"
COPY = encode(PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", priority=9, properties={"region": "EU"}))


class Deployment:
    """Workers that share a trigger and its history. A first run ends In Doubt, and `reruns` names the workers of the others."""

    def __init__(self, history, prefix):
        self.history, self.prefix, self.reruns = history, prefix, []

    def url(self, broker):
        return f"embedded:{self.prefix}{broker}"

    def worker(self, broker="north", selector=None):
        worker = Worker(self.url(broker), history=self.history)

        @worker.trigger(Q, selector=selector)
        def book(delivery: Delivery):
            if delivery.attempt == 1 and not self.history.lookup(Q, "1", source="uuid").decision:
                raise InDoubtError("the bank did not answer")
            self.reruns.append(broker)

        return worker

    def receive_and_park(self, broker="north"):
        with connect(self.url(broker)) as connection:
            connection.send(Q, "tea", properties={"uuid": "1", "region": "EU"})
        wait_until(lambda: self.history.in_doubt(Q))

    def park(self, envelope):
        self.history.park(Q, "1", source="uuid", token="t", envelope=envelope, reason="abandoned")

    def decide(self):
        self.history.decide(Q, "1", "new", "ada", source="uuid")


def suspend(worker):
    worker.triggers[Q].suspend()
    wait_until(lambda: worker.triggers[Q].state == "suspended")


@pytest.fixture
def deployment(tmp_path, monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.02)
    monkeypatch.setattr(parked_status, "UNTAKEN_AGE", -1.0)
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        yield Deployment(history, tmp_path.name)


def test_selector_that_received_a_message_takes_it_although_it_does_not_match_here(deployment, monkeypatch):
    with deployment.worker(selector="region = 'EU'"):
        deployment.receive_and_park()
        monkeypatch.setattr(Selector, "__call__", lambda *_: False)  # as for a name that only the broker knows
        deployment.decide()
        wait_until(lambda: deployment.reruns)


@pytest.mark.parametrize(
    ("envelope", "selector"),
    [(replace_origin(COPY, {"selector": "AMQSize > 0", "broker": []}), "region = 'EU'"), (COPY, "AMQPriority > 5")],
    ids=["another text", "no origin"],
)
def test_selector_that_matches_a_message_takes_it(deployment, envelope, selector):
    deployment.park(envelope)
    deployment.decide()
    with deployment.worker(selector=selector):
        wait_until(lambda: deployment.reruns)


def test_message_stays_for_its_brokers_worker_only_while_that_runs(deployment, caplog):
    with deployment.worker("south"):
        with deployment.worker("north") as north:
            deployment.receive_and_park("north")
            suspend(north)
            deployment.decide()
            wait_until(lambda: f"'1' waits for the worker on {deployment.url('north')}" in caplog.text)
            assert deployment.reruns == []
        assert wait_until(lambda: deployment.reruns) == ["south"]


def test_message_does_not_wait_for_a_killed_worker(deployment, monkeypatch):
    with deployment.worker("south"), deployment.worker("north") as north:
        deployment.receive_and_park("north")
        suspend(north)
        monkeypatch.setattr(RecordedRun, "is_alive", False)
        deployment.decide()
        assert wait_until(lambda: deployment.reruns) == ["south"]


def test_message_that_no_worker_takes_is_listed(deployment, tmp_path, capsys, caplog):
    deployment.park(replace_origin(COPY, {"selector": "AMQSize > 0", "broker": []}))
    deployment.decide()
    with deployment.worker(selector="region = 'US'"):
        wait_until(lambda: "waits for a worker whose selector matches it, or is 'AMQSize > 0'" in caplog.text)
    assert main(["in-doubt", "list", "--history", f"sqlite:{tmp_path}/history.db", "--format", "json"]) == 0
    listed = json.loads(capsys.readouterr().out)
    assert (listed["id"], listed["waits_for"], deployment.reruns) == ("1", "worker", [])


def test_origin_is_no_part_of_the_message():
    assert decode(replace_origin(COPY, {"selector": None, "broker": ["north:5672"]})).envelope == COPY
