"""The gauges report a decided message that no worker will take, but not one whose worker is only suspended or busy."""

import json
import threading

import pytest

from jmsclient import Delivery, InDoubtError, Worker, WorkerOptions, connect
from jmsclient.exporters import gauges, unmatched_messages
from jmsclient.history import Claim, open_history, parked_status
from jmsclient.history.authors import NEXT_IN_LINE, RERUN
from jmsclient.history.notices import HEARTBEATS
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode, replace_origin
from jmsclient.testing import ManualClock
from jmsclient.trigger.pipeline import parked
from jmsclient.worker import status
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-34")
WEST, EAST = "region = 'west'", "region = 'east'"
COPY = encode(PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", properties={"region": "west"}))


class Regions:
    """Workers that share the trigger `book` and its history. The handler stays in its call while `may_return` is clear."""

    def __init__(self, history, url):
        self.history, self.url = history, url
        self.may_return = threading.Event()
        self.may_return.set()

    def worker(self, selector, heartbeat_interval=None, **settings):
        worker = Worker(self.url, history=self.history, options=WorkerOptions(heartbeat_interval=heartbeat_interval))

        @worker.trigger("orders", name="book", selector=selector, **settings)
        def book(delivery: Delivery):
            assert self.may_return.wait(TIMEOUT)
            raise InDoubtError("the bank did not answer")

        return worker

    def send_west(self, key):
        with connect(self.url) as connection:
            connection.send("orders", "tea", properties={"uuid": key, "region": "west"})

    def park_by_an_ended_worker(self, key="1"):
        envelope = replace_origin(COPY, {"selector": WEST, "broker": []})
        self.history.park("book", key, source="uuid", token="t", envelope=envelope, reason="handler")

    def decide(self, key="1"):
        self.history.decide("book", key, "new", "ada", source="uuid")

    def suspend(self, worker):
        worker.triggers["book"].suspend()
        wait_until(lambda: worker.triggers["book"].state == "suspended")

    def occupy(self, worker):
        self.may_return.clear()
        self.send_west("2")
        wait_until(lambda: worker.triggers["book"].running_for(0))

    def heartbeats(self):
        return [json.loads(notice.text)["status"]["triggers"][0] for notice in self.history.notices.read(HEARTBEATS)]


@pytest.fixture
def regions(tmp_path, monkeypatch):
    monkeypatch.setattr(parked, "POLL_INTERVAL", 0.02)
    monkeypatch.setattr(parked_status, "UNTAKEN_AGE", -1.0)
    monkeypatch.setattr(unmatched_messages, "STANDSTILL", 0.0)
    monkeypatch.setattr(gauges, "REFRESH_INTERVAL", 0)
    monkeypatch.setattr(gauges, "QUERY_TIMEOUT", TIMEOUT)
    with open_history(f"sqlite:{tmp_path}/history.db") as history:
        yield Regions(history, f"embedded:{tmp_path.name}")


def needing_person(worker):
    return gauges.gauges(worker)["book"]["in_doubt.needing_person"]


def test_message_that_a_narrowed_selector_excludes_needs_a_person_once_it_is_untaken(regions, monkeypatch):
    with regions.worker(None):
        regions.send_west("1")
        wait_until(lambda: regions.history.in_doubt("book"))
    with regions.worker(EAST) as worker:
        regions.decide()
        values = gauges.gauges(worker)["book"]
        assert (values["in_doubt.needing_person"], values["in_doubt.messages"], values["in_doubt.oldest"] > 0) == (1, 1, True)
        monkeypatch.setattr(parked_status, "UNTAKEN_AGE", 600.0)
        assert needing_person(worker) == 0


@pytest.mark.parametrize("author", [RERUN, NEXT_IN_LINE, "ada"])
@pytest.mark.parametrize("in_doubt", ["run", "park"])
def test_killed_run_that_a_narrowed_selector_excludes_is_counted_once(regions, author, in_doubt):
    regions.park_by_an_ended_worker()
    regions.history.decide("book", "1", "new", author, source="uuid")
    regions.history.exchange([Claim(trigger="book", id="1", source="uuid", token="killed", lease=0.0, decided=True)])
    with regions.worker(EAST, in_doubt=in_doubt) as worker:
        wait_until(lambda: gauges.gauges(worker)["book"].get("in_doubt.needing_person"))
        values = gauges.gauges(worker)["book"]
    assert (values["in_doubt.needing_person"], values["in_doubt.messages"]) == (1, 1)


def test_idle_replicas_report_the_message_until_a_matching_worker_has_taken_it(regions):
    regions.park_by_an_ended_worker()
    regions.decide()
    with regions.worker(EAST, 0.02) as first, regions.worker(EAST, 0.02) as second:
        wait_until(lambda: len(regions.heartbeats()) == 2)
        assert (needing_person(first), needing_person(second)) == (1, 1)
        regions.may_return.clear()
        with regions.worker(WEST) as west:
            wait_until(lambda: west.triggers["book"].running_for(0))
            count = needing_person(first)
            regions.may_return.set()
    assert count == 0


@pytest.mark.parametrize("delay", [Regions.suspend, Regions.occupy])
@pytest.mark.parametrize("selector", [None, WEST])
def test_message_of_a_suspended_or_busy_worker_raises_no_alert(regions, selector, delay):
    regions.park_by_an_ended_worker()
    with regions.worker(selector, 0.02) as own, regions.worker(EAST) as other:
        delay(regions, own)
        wait_until(lambda: any(trigger["state"] == "suspended" or trigger["running"] for trigger in regions.heartbeats()))
        regions.decide()
        counts = needing_person(own), needing_person(other), len(regions.history.decided("book"))
        regions.may_return.set()
    assert counts == (0, 0, 1)


def test_message_raises_no_alert_while_a_long_call_of_a_concurrent_worker_may_hold_its_order_key(regions, monkeypatch):
    monkeypatch.setattr(status, "LONG_RUN_THRESHOLD", 0.0)
    regions.park_by_an_ended_worker()
    with regions.worker(WEST, 0.02, concurrency=2, order_by="region") as own, regions.worker(EAST) as other:
        regions.occupy(own)
        wait_until(lambda: any(trigger["long_runs"] for trigger in regions.heartbeats()))
        regions.decide()
        count = needing_person(other)
        regions.may_return.set()
    assert count == 0


def test_backlog_raises_no_alert_until_another_worker_has_taken_none_of_it_for_a_minute(regions, monkeypatch):
    clock = ManualClock()
    monkeypatch.setattr(unmatched_messages, "monotonic", clock.monotonic)
    monkeypatch.setattr(unmatched_messages, "STANDSTILL", 60.0)
    with regions.worker(EAST) as worker, regions.worker(EAST):
        assert needing_person(worker) == 0
        clock.advance(100)
        for key in "123":
            regions.park_by_an_ended_worker(key)
            regions.decide(key)
        counts = [needing_person(worker)]
        clock.advance(50)
        [reply] = regions.history.exchange([Claim(trigger="book", id="1", source="uuid", token="west", lease=600.0, decided=True)])
        assert reply.done  # a worker with a rate limit has taken one message, and looks idle again
        for _ in range(3):
            counts.append(needing_person(worker))
            clock.advance(50)
    assert counts == [0, 0, 0, 2]


def test_message_raises_no_alert_while_the_worker_that_parked_it_runs_without_heartbeats(regions):
    with regions.worker(EAST) as other:
        with regions.worker(WEST) as own:
            regions.send_west("1")
            wait_until(lambda: regions.history.in_doubt("book"))
            regions.suspend(own)
            regions.decide()
            assert needing_person(other) == 0
        assert needing_person(other) == 1


def test_refresh_fetches_no_envelope_again(regions, monkeypatch):
    regions.park_by_an_ended_worker()
    regions.decide()
    with regions.worker(EAST) as worker:
        regions.suspend(worker)
        assert needing_person(worker) == 1
        monkeypatch.setattr(regions.history, "with_envelope", lambda _: None)
        assert needing_person(worker) == 1
