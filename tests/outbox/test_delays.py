"""Messages with a `delivery_delay`, which the relay keeps until they are due."""

import json
import math
import sqlite3
import time
from datetime import datetime
from uuid import uuid4

import pytest

from jmsclient import Delivery, UnsupportedFeatureError, Worker
from jmsclient.cli.main import main
from jmsclient.history.memory import MemoryHistory
from jmsclient.history.outbox import APPLICATION
from jmsclient.jms.connection import core_of
from jmsclient.outbox import Relay, relay
from jmsclient.outbox.records import read
from jmsclient.testing.fixture.fast_forward_clock import FastForwardClock
from tests.support.waiting import wait_until

pytestmark = pytest.mark.rule("TR-81")
RABBITMQ = pytest.param("rabbitmq42_url", marks=pytest.mark.real)
DAY = 86400


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    monkeypatch.setattr(relay, "POLL_INTERVAL", 0.01)


@pytest.fixture
def url(request, url):
    return request.getfixturevalue(request.param) if getattr(request, "param", None) else url


@pytest.fixture
def store(outbox, database):
    def store(body, queue="reminders", **options):
        with database:
            return outbox.send(queue, body, connection=database, key="customer-1", **options)

    return store


def reminding_worker(delay, *arguments, **settings):
    worker = Worker(*arguments, **settings)

    @worker.trigger("orders", name="remind", outbox=True)
    def remind(delivery: Delivery):
        delivery.send("reminders", delivery.message.body, delivery_delay=delay)

    return worker


@pytest.mark.parametrize("url", [None, RABBITMQ], indirect=True)
def test_delayed_message_arrives_when_due_and_does_not_hold_back_its_key(outbox, store, broker, receive):
    queue, stored_at = f"delay-{uuid4().hex}", time.time()
    broker.create_session().create_producer(queue)
    store("next day", queue, delivery_delay=DAY)
    store("receipt", queue)
    store("soon", queue, delivery_delay=0.3)
    with outbox.relay(broker):
        receipt, soon = receive(queue, 2)
    assert (receipt.body, soon.body) == ("receipt", "soon")
    assert soon.timestamp >= stored_at + 0.299
    assert [(backlog.waiting, backlog.refused, backlog.delayed, backlog.age) for backlog in outbox.backlog()] == [(0, 0, 1, 0)]


@pytest.mark.parametrize("url", [RABBITMQ], indirect=True)
def test_broker_without_delays_names_the_outbox_as_the_remedy(broker):
    with pytest.raises(UnsupportedFeatureError, match="send through an outbox"):
        broker.create_session().create_producer(f"delay-{uuid4().hex}").send("x", delivery_delay=5)


def test_time_to_live_starts_after_the_delay(outbox, store, broker, receive):
    store("reminder", delivery_delay=DAY, time_to_live=60)
    clock, stored_at = FastForwardClock(), time.time()
    with Relay(outbox.store, core_of(broker).transport, APPLICATION, clock=clock):
        clock.advance(DAY)
        [message] = receive("reminders", 1)
    assert message.expiration >= stored_at + DAY + 59
    assert message.delivery_time is None or message.delivery_time <= message.timestamp


def test_stored_message_has_no_delay_that_a_relay_with_a_slow_clock_could_pass_to_the_broker(outbox, store):
    store("reminder", delivery_delay=DAY)
    [message] = outbox.store.delayed(APPLICATION, 10)
    assert message.due == pytest.approx(time.time() + DAY, abs=60)
    assert read(message.envelope).header("delivery_time") is None


def test_stopping_relay_sends_the_due_messages(outbox, store, broker, receive, monkeypatch):
    monkeypatch.setattr(relay, "POLL_INTERVAL", DAY)
    with outbox.relay(broker) as running:
        wait_until(lambda: running.counted)
        store("due", delivery_delay=1e-6)
        wait_until(lambda: outbox.backlog()[0].age > 0)
    assert receive("reminders", 1)[0].body == "due"


def test_another_worker_sends_a_handlers_delayed_message(history, url, broker, receive):
    broker.create_session().create_producer("orders").send("7")
    with reminding_worker(DAY, url, history=history) as first:
        wait_until(lambda: first.triggers["remind"].counters["completed"] == 1)
    assert [count for count, _ in history.outbox.count_delayed("remind").values()] == [1]
    clock = FastForwardClock()
    clock.advance(DAY)
    with Relay(history.outbox, core_of(broker).transport, None, clock=clock):
        assert receive("reminders", 1)[0].body == "7"
    assert history.outbox.triggers() == []


def test_broker_applies_the_delay_if_the_store_cannot(jms):
    history = MemoryHistory()
    history.outbox.supports_delays = False
    jms.run(reminding_worker(600, history="memory:"), history=history)
    jms.send("orders", "7")
    [sent] = jms.sent("reminders")
    assert history.outbox.triggers() == []
    assert sent.delivery_time > jms.clock.wall()


def test_commands_show_delayed_messages(store, database_url, capsys):
    def command(*words):
        assert main(["outbox", *words, "--database", database_url, "--format", "json"]) == 0
        output = capsys.readouterr()
        return [json.loads(line) for line in output.out.splitlines()], output.err

    never, soon = store("never", delivery_delay=math.inf), store("soon", delivery_delay=DAY)
    [backlog], _ = command("stats")
    assert (backlog["waiting"], backlog["delayed"], backlog["age"]) == (0, 2, 0)
    assert command("list") == ([], "the outbox also has delayed messages (list them with --delayed)\n")
    (first, second), _ = command("list", "--delayed")
    assert (first["uuid"], first["body"], first["key"], second["uuid"]) == (soon, "soon", "customer-1", never)
    assert datetime.fromisoformat(first["due"]).timestamp() == pytest.approx(time.time() + DAY, abs=60)


def test_fixture_lists_a_delayed_message_at_once_and_skips_its_delay_to_receive_it(jms):
    jms.run(reminding_worker(600, history="memory:"))
    started = jms.clock.wall()
    jms.send("orders", "7")
    [sent] = jms.sent("reminders")
    assert sent.delivery_time >= started + 600 > jms.clock.wall()
    assert jms.messages("reminders") == []
    assert jms.receive("reminders").timestamp >= started + 599.999
    assert len(jms.sent("reminders")) == 1


def test_fixture_settles_when_a_trigger_has_handled_the_delayed_message(jms):
    worker, handled_at = reminding_worker(120, history="memory:"), []

    @worker.trigger("reminders")
    def notify(body: str):
        handled_at.append(jms.clock.wall())

    jms.run(worker)
    started = jms.clock.wall()
    jms.send("orders", "7")
    jms.settled()
    assert len(handled_at) == 1
    assert handled_at[0] >= started + 120


@pytest.mark.slow
@pytest.mark.parametrize("in_database", [False, True])
def test_delayed_message_survives_a_crash_at_every_step(jms, tmp_path, in_database):
    worker = reminding_worker(120, history="sqlite:unused.db")

    def check(result):
        if not result.in_doubt:
            assert result.receive("reminders").body == "7"
            assert len(result.sent("reminders")) == 1

    database = (lambda: sqlite3.connect(tmp_path / "shop.db")) if in_database else None
    assert jms.crash_everywhere(worker, [("orders", "7")], check=check, database=database) >= 5


@pytest.mark.slow
def test_crash_everywhere_crashes_the_relay_of_a_delayed_message(jms):
    worker, runs, duplicates = reminding_worker(120, history="sqlite:unused.db"), [], set()

    @worker.trigger("reminders", name="notify")
    def notify(body: str):
        runs.append(body)

    def check(result):
        assert runs == ["7"] or (result.in_doubt and len(runs) <= 1)
        duplicates.add(worker.triggers["notify"].counters["duplicate"])

    jms.crash_everywhere(worker, [("orders", "7")], prepare=runs.clear, check=check)
    assert duplicates >= {0, 1}
