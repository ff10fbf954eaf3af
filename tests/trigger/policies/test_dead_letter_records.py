"""A dead letter shows whether its handler has done its work, and neither it nor the history gets the secrets in an error."""

import sqlite3

import pytest

from jmsclient import Delivery, InDoubtError, Middleware, Worker
from jmsclient.errors import InvalidDestinationError, MessageTooLargeError
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.history.step_decisions import read_steps
from jmsclient.message.dead_letter import ERROR_TEXT, REASON
from jmsclient.trigger.state.doubt_notes import note_of
from tests.support.trigger.publishing import raising, shop  # noqa: F401  # a fixture
from tests.support.waiting import wait_until

TEXT = "500 for url: https://maps.test/geo?key=S3"
HIDDEN = "500 for url: https://maps.test/***"
ORDERS = "queue:///orders"


@pytest.mark.rule("TR-70")
@pytest.mark.parametrize("settings", [{"in_doubt": "dead_letter"}, {"transacted": True}, {"in_doubt": "run"}])
def test_refused_send_leaves_the_dead_letter_of_a_finished_handler_in_doubt(shop, settings):  # noqa: F811
    shop.fault = raising(MessageTooLargeError("2 MB"))
    shop.order("bad")
    with shop.worker(**settings):
        wait_until(lambda: shop.backend.waiting("DLQ"))
    assert shop.backend.waiting("DLQ")[0].properties()[REASON] == "in_doubt: send_refused"


@pytest.mark.rule("TR-70")
def test_send_that_the_worker_itself_refuses_leaves_the_dead_letter_in_doubt(jms):
    class Guard(Middleware):
        def around_send(self, message):
            raise InvalidDestinationError("not allowed")

    worker = Worker(history="sqlite:history.db")

    @worker.trigger("orders", middleware=[Guard()])
    def charge(order: str, delivery: Delivery):
        delivery.send("receipts", order)
        if order == "bug":
            raise KeyError(order)

    jms.run(worker)
    for order in ("paid", "bug"):
        jms.send("orders", order)
    assert [letter.properties[REASON] for letter in jms.dead_letters] == ["in_doubt: send_refused", "handler_failed"]


@pytest.mark.rule("TR-70")
def test_refused_send_is_an_ordinary_failure_if_the_historys_transaction_has_undone_the_work(jms, tmp_path):
    class Guard(Middleware):
        def around_send(self, message):
            raise InvalidDestinationError("not allowed")

    with SqlHistory(lambda: sqlite3.connect(tmp_path / "orders.db")) as history:
        worker = Worker(history=history)

        @worker.trigger("orders", middleware=[Guard()], outbox=True)
        def book(order: str, delivery: Delivery, transaction: HistoryTransaction):
            delivery.send("receipts", order)

        jms.run(worker, history=history)
        jms.send("orders", "paid")
        assert [letter.properties[REASON] for letter in jms.dead_letters] == ["handler_failed"]
        worker.stop()


@pytest.mark.rule("TR-45")
def test_secret_in_an_error_reaches_neither_the_broker_nor_the_history(jms):
    worker = Worker(history="sqlite:history.db")

    def fail(kind: str) -> None:
        raise {"timeout": TimeoutError, "doubt": InDoubtError}.get(kind, ValueError)(TEXT)

    @worker.trigger("orders", id_from="body")
    def locate(kind: str, delivery: Delivery):
        delivery.once("locate", fail, kind) if kind == "step" else fail(kind)

    jms.run(worker)
    for kind in ("bug", "timeout", "doubt", "step"):
        jms.send("orders", kind)
    assert [letter.properties[ERROR_TEXT] for letter in jms.dead_letters] == [HIDDEN]
    history = worker.triggers["orders"].declaration.history
    notes = [note_of(parked).text for parked in history.list_parked(ORDERS)]
    notes += [step.note for step in read_steps(history, ORDERS, "step")]
    assert [(HIDDEN in note, "S3" in note) for note in notes] == [(True, False)] * 4
