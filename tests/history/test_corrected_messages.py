"""A message with another body is kept if the earlier message under its key has failed."""

import json
import logging
import sqlite3
import threading
from contextlib import closing

import pytest

from jmsclient import Message, TriggerOptions, Worker, connect
from jmsclient.history import Decide, HistoryTransaction
from jmsclient.message import MessageKind
from jmsclient.message.envelope import decode
from jmsclient.trigger.state import history_client
from tests.support.history import COMPACT, FAKEREDIS, REAL, create_history
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-47")

FAULTY, CORRECTED, LAST = {"id": 17}, {"id": 17, "customer": "corrected"}, {"id": 99, "customer": "last"}


class Orders:
    """A trigger whose handler fails for an order without a customer, after changing that order."""

    def __init__(self, connection, url, history):
        self.connection, self.url, self.history = connection, url, history
        self.runs, self.hang = [], None

    def worker(self, **settings):
        worker = Worker(self.url, history=self.history)

        @worker.trigger("in", name="orders", error_destination="failed", **{"id_from": "body.id", **settings})
        def book(order: dict):
            self.runs.append(dict(order))
            if "customer" not in order:
                order["seen"] = True
                if self.hang is not None:
                    self.hang.wait(TIMEOUT)
                raise KeyError("customer")

        return worker

    def run(self, *orders, **settings):
        """Process the orders, and then a last one."""
        self.last = {**LAST, "id": 100 + len(self.runs)}
        for order in (*orders, self.last):
            self.connection.send("in", order)
        with self.worker(**settings):
            wait_until(lambda: self.last in self.runs and not self.queued("in"))

    def queued(self, name):
        with self.connection.create_session() as session:
            return [message.body for message in session.create_browser(name)]

    def parked(self):
        return [(parked.reason, json.loads(decode(parked.envelope).body())) for parked in self.history.in_doubt("orders")]

    def runs_of_key(self):
        return [order for order in self.runs if order["id"] == 17]

    def decide(self, decision):
        for parked in self.history.in_doubt("orders"):
            key = {"trigger": "orders", "id": parked.id, "source": parked.source, "token": ""}
            assert self.history.exchange([Decide(**key, decision=decision, by="test")])[0].done
        with self.worker() as worker:
            wait_until(lambda: worker.triggers["orders"].counters["completed"])


@pytest.fixture
def orders(request, tmp_path):
    url = f"embedded://{tmp_path.name}"
    with connect(url) as connection, create_history(getattr(request, "param", "sqlite"), request, tmp_path) as history:
        yield Orders(connection, url, history)


def logged(events, name, level):
    return [event for event in events if event.name == name and event.level == level]


@pytest.mark.parametrize("orders", ["sqlite", "sql", FAKEREDIS, *REAL, *COMPACT], indirect=True)
@pytest.mark.parametrize("on_error", ["dead_letter", "acknowledge"])
@pytest.mark.slow_except(1)
def test_correction_is_parked_and_a_copy_is_a_duplicate(orders, events, on_error):
    orders.run(FAULTY, FAULTY, CORRECTED, on_error=on_error)
    assert orders.runs_of_key() == [FAULTY]
    assert orders.parked() == [("id_reused", CORRECTED)]
    assert len(logged(events, "duplicate", logging.INFO)) == len(logged(events, "in_doubt", logging.WARNING)) == 1
    orders.decide("new")
    orders.run(CORRECTED)
    assert (orders.runs_of_key(), orders.parked()) == ([FAULTY, CORRECTED], [])


@pytest.mark.parametrize(
    "settings",
    [
        {"transacted": True},
        {"concurrency": 2},
        {"concurrency": 2, "order_by": "body.id"},
        {"in_doubt": "acknowledge"},
        {"in_doubt": "run"},
    ],
    ids=str,
)
@pytest.mark.slow_except(2)
def test_every_kind_of_trigger_parks_the_correction(orders, settings):
    for order in (FAULTY, CORRECTED):
        orders.connection.send("in", order)
    with orders.worker(**settings):
        wait_until(orders.parked)
    assert (orders.runs_of_key(), orders.parked()) == ([FAULTY], [("id_reused", CORRECTED)])


def test_batch_trigger_parks_the_correction(orders):
    worker = Worker(orders.url, history=orders.history)

    @worker.trigger("in", name="orders", id_from="body.id", batch=5)
    async def book(batch: list[dict]):
        raise KeyError("customer")

    for order in (FAULTY, CORRECTED):
        orders.connection.send("in", order)
    with worker:
        assert wait_until(orders.parked) == [("id_reused", CORRECTED)]


@pytest.mark.parametrize("orders", ["sql", *REAL[2:]], indirect=True)
def test_trigger_with_a_history_transaction_parks_the_correction(orders):
    worker = Worker(orders.url, history=orders.history)

    @worker.trigger("in", name="orders")
    def book(order: dict, transaction: HistoryTransaction):
        raise KeyError("customer")

    for order in (FAULTY, CORRECTED):
        orders.connection.send("in", order, properties={"uuid": "17"})
    with worker:
        assert wait_until(orders.parked) == [("id_reused", CORRECTED)]


@pytest.mark.parametrize("orders", ["memory"], indirect=True)
def test_correction_is_dead_lettered_without_a_durable_history(orders):
    orders.run(FAULTY, FAULTY, CORRECTED)
    assert orders.queued("failed") == [FAULTY, CORRECTED]


@pytest.mark.parametrize("in_doubt", ["park", "dead_letter", "acknowledge"])
def test_correction_of_a_timed_out_message_is_parked(orders, in_doubt):
    orders.hang = threading.Event()
    try:
        orders.run(FAULTY, CORRECTED, timeout=0.05, in_doubt=in_doubt)
    finally:
        orders.hang.set()
    assert ("id_reused", CORRECTED) in orders.parked()


@pytest.mark.parametrize("orders", ["sqlite", FAKEREDIS, *REAL, *COMPACT], indirect=True)
def test_correction_of_an_unreadable_message_is_parked(orders, monkeypatch):
    real = history_client.readable_body_hash
    monkeypatch.setattr(
        history_client, "readable_body_hash", lambda content: real(content) if "customer" in content.body() else None
    )
    orders.run(FAULTY, FAULTY, CORRECTED)
    assert orders.parked() == [("id_reused", CORRECTED)]


@pytest.mark.parametrize("in_doubt", ["park", "acknowledge"])
def test_copy_of_a_parked_message_is_logged_and_its_correction_is_parked(orders, events, in_doubt):
    orders.history.claim("orders", "17", source="key", token="crashed", lease=0.0)
    orders.run(FAULTY)
    orders.run(FAULTY, FAULTY, CORRECTED, in_doubt=in_doubt)
    assert orders.parked() == [("abandoned", FAULTY), ("id_reused", CORRECTED)]
    assert len(logged(events, "parked", logging.INFO)) == 2


@pytest.mark.parametrize("decision", ["new", "duplicate"])
def test_parked_key_that_has_succeeded_makes_any_body_a_duplicate(orders, decision):
    orders.history.claim("orders", "17", source="key", token="crashed", lease=0.0)
    orders.run(CORRECTED)
    orders.decide(decision)
    orders.run({**CORRECTED, "sent": "again"})
    assert (orders.runs_of_key(), orders.parked()) == ([CORRECTED] if decision == "new" else [], [])


def test_copy_is_a_duplicate_although_the_handler_changed_the_failed_body(orders):
    for _ in range(2):
        orders.connection.send("in", Message(FAULTY, kind=MessageKind.MAP))
    orders.run()
    assert (orders.runs_of_key(), orders.parked()) == ([FAULTY], [])


def test_success_stores_no_hash(orders):
    orders.run(CORRECTED, FAULTY)
    assert (orders.runs_of_key(), orders.parked()) == ([CORRECTED], [])
    assert orders.history.lookup("orders", "17", source="key").body_hash is None


def test_other_body_is_a_duplicate_if_the_check_is_off_or_the_entry_has_no_hash(orders):
    orders.run(FAULTY, CORRECTED, options=TriggerOptions(body_check=False))
    orders.run(CORRECTED)
    assert (orders.runs_of_key(), orders.parked()) == ([FAULTY], [])


def test_dead_letter_of_a_failed_correction_runs_when_it_is_requeued(orders):
    still_faulty = {"id": 17, "version": 2}
    orders.run(FAULTY, still_faulty)
    orders.decide("new")
    with orders.connection.create_session() as session:
        consumer = session.create_consumer("failed")
        letters = [consumer.receive(TIMEOUT) for _ in range(2)]
    orders.run(letters[1])
    assert orders.runs_of_key() == [FAULTY, still_faulty, still_faulty]


def test_requeued_dead_letter_runs_with_an_edited_body(orders):
    orders.run(FAULTY)
    with orders.connection.create_session() as session:
        letter = session.create_consumer("failed").receive(TIMEOUT)
    orders.connection.send("in", CORRECTED, properties=dict(letter.properties))
    orders.run(FAULTY)
    assert (orders.runs_of_key(), orders.parked()) == ([FAULTY, CORRECTED], [])


@pytest.mark.parametrize("orders", ["sqlite", "sql", FAKEREDIS, *REAL, *COMPACT], indirect=True)
@pytest.mark.parametrize(("second", "on_error"), [(CORRECTED, "dead_letter"), (CORRECTED, "acknowledge"), (FAULTY, "dead_letter")])
@pytest.mark.slow_except(2)
def test_only_a_correction_that_was_parked_during_the_run_outlasts_its_failure(orders, second, on_error):
    orders.hang = threading.Event()
    with orders.worker(concurrency=2, in_progress="in_doubt", on_error=on_error) as worker:
        orders.connection.send("in", FAULTY)
        wait_until(lambda: orders.runs)
        orders.connection.send("in", second)
        wait_until(orders.parked)
        orders.hang.set()
        wait_until(lambda: worker.triggers["orders"].counters["completed"])
    assert orders.parked() == [("in_progress", CORRECTED)] * (second == CORRECTED)
    if second == CORRECTED:
        orders.decide("new")
        assert (orders.runs_of_key(), orders.parked()) == ([FAULTY, CORRECTED], [])


@pytest.mark.parametrize("orders", ["sqlite", "sql", FAKEREDIS], indirect=True)
def test_message_that_was_parked_during_the_run_is_a_duplicate_of_its_success(orders):
    worker, release = Worker(orders.url, history=orders.history), threading.Event()

    @worker.trigger("in", name="orders", id_from="body.id", concurrency=2, in_progress="in_doubt")
    def book(order: dict):
        orders.runs.append(order)
        release.wait(TIMEOUT)

    with worker:
        orders.connection.send("in", CORRECTED)
        wait_until(lambda: orders.runs)
        orders.connection.send("in", FAULTY)
        wait_until(orders.parked)
        release.set()
    assert (orders.runs, orders.parked()) == ([CORRECTED], [])


@pytest.mark.parametrize("orders", ["memory"], indirect=True)
@pytest.mark.parametrize("on_error", ["dead_letter", "acknowledge"])
def test_dead_lettered_correction_runs_once_when_it_is_requeued(orders, on_error):
    orders.run(FAULTY, CORRECTED, on_error=on_error)
    with orders.connection.create_session() as session:
        *_, letter = session.create_browser("failed")
    orders.run(letter, letter, CORRECTED | {"sent": "again"})
    assert orders.runs_of_key() == [FAULTY, CORRECTED]
    assert orders.queued("failed").count(CORRECTED) == 1


def test_correction_is_parked_if_a_crash_interrupted_the_dead_letter(orders, monkeypatch):
    with monkeypatch.context() as patch:  # the entry stays `failed`
        patch.setattr(history_client.HistoryCommands, "complete", lambda self, item, outcome: self.renew(item))
        orders.run(FAULTY)
    orders.run(CORRECTED)
    assert orders.parked() == [("id_reused", CORRECTED)]


def test_correction_is_parked_after_an_operator_discarded_the_failed_message(orders):
    orders.history.claim("orders", "17", source="key", token="crashed", lease=0.0)
    orders.run(FAULTY)
    orders.history.exchange([Decide(trigger="orders", id="17", source="key", token="", decision="new", by="test")])
    with orders.worker(on_error="redeliver"):  # a parked message that fails again is parked as `failed`
        wait_until(lambda: orders.parked() == [("failed", FAULTY)])
    orders.decide("duplicate")
    orders.run(FAULTY, CORRECTED)
    assert orders.parked() == [("id_reused", CORRECTED)]


def test_dead_letter_does_not_run_after_its_correction_although_its_entry_had_expired(orders, tmp_path):
    orders.run(FAULTY, CORRECTED)
    with closing(sqlite3.connect(tmp_path / "history.db")) as database, database:
        assert database.execute("DELETE FROM entries WHERE outcome = 'dead_lettered'").rowcount == 1
    orders.decide("new")
    with orders.connection.create_session() as session:
        letter = session.create_consumer("failed").receive(TIMEOUT)
    orders.run(letter)
    assert orders.runs_of_key() == [FAULTY, CORRECTED]
