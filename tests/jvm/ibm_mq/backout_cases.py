"""Workers and consumers on a queue with BOTHRESH and BOQNAME, on the IBM MQ double."""

import pytest

from jmsclient import AcknowledgeMode, Worker
from tests.jvm.ibm_mq.fixtures import QUICK_URL, put, take_texts
from tests.support.waiting import TIMEOUT, wait_until


@pytest.fixture(autouse=True)
def threshold_of_three(backout):
    backout.define("ORDERS", 3, "BACKOUT")


@pytest.mark.parametrize("later", [[], ["good"]], ids=["last", "followed"])
@pytest.mark.parametrize("settings", [{}, {"concurrency": 4}, {"batch": 3}, {"transacted": True}], ids=str)
@pytest.mark.parametrize("flags", ["", "?readAheadAllowed=YES"])
def test_trigger_commits_the_move_to_the_backout_queue(manager, flags, settings, later):
    worker, runs = Worker(QUICK_URL), []

    def book(order: str):
        runs.append(order)

    def book_all(orders: list[str]):
        runs.extend(orders)

    worker.trigger(f"ORDERS{flags}", **settings)(book_all if "batch" in settings else book)
    put("ORDERS", "poison", BackoutCount=3)
    for order in later:
        put("ORDERS", order)
    with worker:
        wait_until(lambda: manager.depth("BACKOUT") and len(runs) == len(later))
    assert (runs, take_texts("BACKOUT"), take_texts("ORDERS")) == (later, ["poison"], [])


def test_redelivered_message_runs_three_times_before_its_follower(manager):
    worker, runs = Worker(QUICK_URL), []

    @worker.trigger("ORDERS", on_error="redeliver", in_doubt="run")
    def book(order: str):
        runs.append(order)
        if order == "poison":
            raise ValueError(order)

    put("ORDERS", "poison")
    put("ORDERS", "good")
    with worker:
        wait_until(lambda: manager.depth("BACKOUT") and "good" in runs)
    assert (runs, take_texts("BACKOUT"), manager.depth("DLQ")) == (["poison"] * 3 + ["good"], ["poison"], 0)


def test_consumer_gets_a_rolled_back_message_first_until_the_threshold(connection):
    put("ORDERS", "poison")
    put("ORDERS", "good")
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    consumer = session.create_consumer("ORDERS")
    for count in (1, 2, 3):
        message = consumer.receive(TIMEOUT)
        assert (message.text, message.delivery_count) == ("poison", count)
        session.rollback()
    assert consumer.receive(TIMEOUT).text == "good"
    session.commit()
    assert (take_texts("BACKOUT"), take_texts("ORDERS")) == (["poison"], [])


@pytest.mark.usefixtures("inquiries")
@pytest.mark.parametrize(("max_deliveries", "warnings"), [(100, 1), (2, 0)])
def test_trigger_warns_of_a_threshold_below_max_deliveries(caplog, max_deliveries, warnings):
    worker = Worker(QUICK_URL)
    worker.trigger("ORDERS", name="orders", max_deliveries=max_deliveries)(lambda: None)
    with worker:
        pass
    assert caplog.text.count("BOTHRESH") == warnings
