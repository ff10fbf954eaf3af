"""A crash blocks an `id_from` key only for `history_ttl`, and the crashed message stays In Doubt."""

import time

import pytest

from jmsclient import Delivery, Status, Worker
from jmsclient.history import Claim, Decide, Park, Release, State, crashes
from jmsclient.history.steps import Ledger, StoredStep
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing.scripted import ScriptedBackend
from jmsclient.trigger.state.effects import Wait
from tests.support.history import COMPACT, FAKEREDIS, REAL, create_history
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.rule("TR-42"), pytest.mark.slow]
TTL, QUEUE = 0.2, "queue:///refreshes"
KEY = {"trigger": "t", "id": "A", "source": "key"}
on_every_store = pytest.mark.parametrize("stock", ["sqlite", "sql", FAKEREDIS, *REAL, *COMPACT], indirect=True)


class Stock:
    """A trigger whose messages all have one key."""

    def __init__(self, backend, history):
        self.backend, self.history, self.ran = backend, history, []
        self.crashed_at = time.time()
        history.trust()

    def crash(self, *commands, lease=0.0):
        """Leave the entry of an interrupted run, and wait until it is older than `history_ttl`."""
        assert all(reply.done for reply in self.history.exchange([Claim(**KEY, token="crashed", lease=lease), *commands]))
        wait_until(lambda: self.entry().updated > 1.1 * TTL)

    def entry(self):
        return self.history.lookup("t", "A", source="key")

    def start(self, **settings):
        self.worker = Worker(self.backend.url, history=self.history)
        settings["error_destination"] = "failed"

        @self.worker.trigger(QUEUE, name="t", id_from="body.article", history_ttl=TTL, lease=0.9 * TTL, **settings)
        def refresh(request: dict, delivery: Delivery):
            self.ran.append((request["number"], delivery.status, delivery.attempt))

        return self.worker

    def send(self, number, *, sent_at, count=1):
        body = f'{{"article": "A", "number": {number}}}'
        self.backend.deliver(
            QUEUE,
            [PlainContent(kind=MessageKind.TEXT, body=body, content_type="application/json", timestamp=sent_at)],
            delivery_count=count,
        )

    def decided(self):
        counters = self.worker.triggers["t"].counters
        return counters["completed"] + counters["in_doubt"] + counters["duplicate"]

    def process(self, number, *, sent_at="now", count=1):
        before = self.decided()
        self.send(number, sent_at=time.time() if sent_at == "now" else sent_at, count=count)
        wait_until(lambda: self.decided() > before)

    def numbers(self):
        return [number for number, *_ in self.ran]

    def parked(self):
        return wait_until(lambda: [(parked.reason, parked.source) for parked in self.history.in_doubt("t")])


@pytest.fixture
def stock(request, tmp_path, monkeypatch):
    monkeypatch.setattr("jmsclient.trigger.policies.missing_entries.predates_history", lambda *_: False)
    with ScriptedBackend() as backend, create_history(getattr(request, "param", "sqlite"), request, tmp_path) as history:
        yield Stock(backend, history)


@pytest.mark.parametrize("policy", ["acknowledge", "dead_letter"])
def test_key_runs_again_after_its_crashed_message_was_set_aside(stock, policy):
    stock.crash()
    with stock.start(in_doubt=policy):
        stock.process(0, sent_at=stock.crashed_at, count=2)
        stock.process(1)
    assert stock.ran == [(1, Status.NEW, 1)]


def test_key_runs_again_after_an_unfinished_dead_letter(stock):
    stock.crash(Release(**KEY, token="crashed", to=State.FAILED, body_hash=b"x" * 32))
    with stock.start():
        stock.process(1)
    assert stock.numbers() == [1]


@on_every_store
@pytest.mark.parametrize(("count", "has_expired"), [(2, False), (1, True)])
def test_crashed_message_is_in_doubt_after_a_later_one_has_run(stock, count, has_expired):
    stock.crash()
    with stock.start():
        stock.process(1)
        if has_expired:
            wait_until(lambda: stock.entry() is None)
        stock.process(0, sent_at=stock.crashed_at, count=count)
        assert stock.parked() == [("abandoned", "id_reused")]
        wait_until(lambda: stock.entry() is None)
        stock.process(2)
    assert stock.numbers() == [1, 2]


def test_decided_crashed_message_runs_and_leaves_the_key_free(stock):
    stock.crash()
    with stock.start():
        stock.process(1)
        stock.process(0, sent_at=None, count=2)
        stock.parked()
        wait_until(lambda: stock.entry() is None)
    [parked] = stock.history.in_doubt("t")
    stock.history.exchange([Decide(trigger="t", id=parked.id, source=parked.source, token="", by="ann")])
    with stock.start():
        wait_until(stock.decided)
        stock.process(2)
    assert stock.numbers() == [1, 0, 2]


def test_resolver_is_asked_only_about_the_crashed_message(stock):
    asked = []
    stock.crash()
    with stock.start(resolver=lambda request: asked.append((request.id, request.delivery_count)) or Status.NEW):
        stock.process(1)
        stock.process(0, sent_at=stock.crashed_at, count=2)
    assert (asked, stock.numbers()) == ([("A", 2)], [1, 0])


def test_crashed_message_stays_in_doubt_if_its_key_is_taken_just_before_it_is_parked(stock, monkeypatch):
    def read_slowly(self, item):
        while 1 not in stock.numbers() or (stock.entry() and stock.entry().state is not State.COMPLETED):
            yield Wait(0.005, interruptible=False)
        return False

    monkeypatch.setattr("jmsclient.trigger.policies.reruns.RerunPolicy.has_ended_in_step", read_slowly)
    stock.crash()
    with stock.start(concurrency=2):
        stock.send(0, sent_at=stock.crashed_at, count=2)
        stock.send(1, sent_at=time.time())
        assert stock.parked()[0][0] == "abandoned"
    assert stock.numbers() == [1]


def test_redelivery_of_the_later_message_is_not_in_doubt(stock):
    stock.crash()
    with stock.start():
        stock.process(1, sent_at=(sent_at := time.time()))
        stock.process(1, sent_at=sent_at, count=2)
        assert stock.worker.triggers["t"].counters["in_doubt"] == 0


@pytest.mark.parametrize(
    ("delay", "count"), [(0.0, 1), (TTL / 2, 1), (None, 1), (60.0, 2)], ids=["uncounted", "early", "no timestamp", "clock ahead"]
)
def test_message_that_may_have_crashed_does_not_take_the_key(stock, delay, count):
    stock.crash()
    with stock.start():
        stock.process(0, sent_at=None if delay is None else stock.crashed_at + delay, count=count)
        assert stock.parked() == [("abandoned", "key")]
    assert stock.ran == []


PARK = Park(**KEY, token="crashed", envelope=b"copy", reason="abandoned")
UNFINISHED_STEP = Ledger(steps={"charge": StoredStep("started", 0.0)}).replacement("t", "A", caution=0.0)


@pytest.mark.parametrize(
    "commands",
    [[PARK], [PARK, Decide(**KEY, token=""), Claim(**KEY, token="again", decided=True, lease=0.0)], [UNFINISHED_STEP]],
    ids=["parked", "parked and abandoned", "unfinished step"],
)
def test_key_stays_in_use(stock, commands):
    stock.crash(*commands)
    with stock.start():
        stock.send(1, sent_at=time.time())
        wait_until(lambda: stock.worker.triggers["t"].counters["parked"])
    assert stock.ran == []
    assert stock.history.lookup("t", "A", source=crashes.KIND) is None


def test_live_lease_keeps_its_key(stock):
    stock.crash(lease=600.0)
    with stock.start():
        stock.send(1, sent_at=time.time())
        wait_until(lambda: stock.worker.triggers["t"].counters["in_progress"])
    assert (stock.ran, stock.entry().token) == ([], "crashed")
