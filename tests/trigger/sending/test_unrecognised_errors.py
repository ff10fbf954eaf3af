"""A send that keeps failing costs one message, and a recurring rollback is delayed (TR-37, TR-79)."""

import pytest

from jmsclient import Delivery, Message, Session, Worker, errors
from jmsclient.jms.sending.send_errors import is_rollback_by_broker
from jmsclient.trigger.policies import failures
from jmsclient.trigger.sending import publisher, send_queue, send_watch
from tests.support.trigger.publishing import FULL, Q, raising
from tests.support.waiting import wait_until

UNKNOWN = errors.JmsClientError("XYZ0001")


def rollback(cause=None):
    error = errors.TransactionRolledBackError("backed out")
    error.__cause__ = cause
    return error


def fail_second_of_four(shop, error):
    """Keep the queue full until four sends share an attempt, and then always fail the second. Return that attempt's list."""
    shared = []

    def fault(contents, send):
        bodies = [content.body() for content in contents]
        if len(bodies) == 4 and not shared:
            shared.extend(bodies)
        if not shared:
            FULL(contents, send)
        if shared[1] in bodies:
            raise error

    shop.fault = fault
    shop.order(*["bad"] * 4)
    return shared


@pytest.mark.parametrize("error", [UNKNOWN, rollback(), errors.SendError("rejected")])
@pytest.mark.parametrize(("kind", "settings"), [("plain", {"concurrency": 4}), ("batch", {"batch": 4})])
@pytest.mark.slow_except(2)
def test_failing_send_parks_no_neighbour(shop, monkeypatch, error, kind, settings):
    monkeypatch.setattr(send_queue, "REFUSAL_TIMEOUT", 0.0)
    shared = fail_second_of_four(shop, error)
    with shop.worker(kind, **settings):
        wait_until(lambda: shop.completed() + len(shop.stored()) == 4)
    first, second, *others = shared
    assert shop.stored() == {second: [("bad", second)]}
    assert (shop.bodies("bad"), len(shop.ran)) == ([first, *others], 4)


def test_rejected_send_fails_one_message_of_a_transacted_batch(shop):
    shared = fail_second_of_four(shop, errors.SendError("rejected"))
    shared += ["m0", "m1"]
    with shop.worker("batch", batch=4, transacted=True):
        wait_until(lambda: shop.completed() == 4)
    assert [letter.properties()["uuid"] for letter in shop.backend.waiting("DLQ")] == ["m1"]
    assert sorted(shop.bodies("bad")) == ["m0", "m2", "m3"]


def reject_batch_and_then(shop, error):
    """Reject the first send that several orders share, and fail the next send with `error`. Return the rejected bodies."""
    rejected = []

    def fault(contents, send):
        if rejected:
            shop.fault = None
            raise error
        if len(contents) > 1:
            rejected.extend(content.body() for content in contents)
            raise errors.SendError("rejected", confirmed=[contents[0].message_id])

    shop.fault = fault
    shop.order(*["bad"] * 4)
    return rejected


@pytest.mark.parametrize("error", [errors.ResourceAllocationError("full"), UNKNOWN, rollback()])
def test_transacted_batch_that_fills_its_queue_fails_without_a_rerun(shop, caplog, error):
    rejected = reject_batch_and_then(shop, error)
    with shop.worker("batch", batch=4, transacted=True):
        wait_until(lambda: shop.completed() == 4)
    assert sorted(letter.properties()["uuid"] for letter in shop.backend.waiting("DLQ")) == rejected != []
    assert len(shop.ran) == 4
    assert "handler_failed" in {getattr(record, "event", None) for record in caplog.records}


def test_outage_after_a_rejection_reruns_a_transacted_batch(shop):
    rejected = reject_batch_and_then(shop, errors.ConnectionLostError())
    with shop.worker("batch", batch=4, transacted=True):
        wait_until(lambda: shop.completed() == 4)
    assert (sorted(shop.bodies("bad")), len(shop.backend.waiting("DLQ"))) == (["m0", "m1", "m2", "m3"], 0)
    assert len(shop.ran) == 4 + len(rejected) > 4


def test_earlier_send_does_not_wait_for_a_failing_one(shop):
    shared = fail_second_of_four(shop, UNKNOWN)
    with shop.worker(concurrency=4):
        wait_until(shop.completed)
        shop.fault = None
        wait_until(lambda: shop.completed() == 4)
    assert shop.bodies("bad") == shared


def test_transacted_send_counts_as_stalled_until_its_rerun(shop, monkeypatch):
    monkeypatch.setattr(send_watch, "STANDSTILL_TTL", 0.0)
    monkeypatch.setattr(publisher, "delay_after_failures", lambda _: 600)
    shop.fault = raising(UNKNOWN)
    shop.order("bad")
    remembered, expect_retry = [], send_watch.SendWatch.expect_retry
    monkeypatch.setattr(send_watch.SendWatch, "expect_retry", lambda *arguments: remembered.append(expect_retry(*arguments)))
    with shop.worker(transacted=True) as worker:
        wait_until(lambda: remembered)
        standstill = worker.triggers[Q].standstills["send"]
        worker.stop(0)
    assert standstill.cause == "cannot send to bad: XYZ0001"


@pytest.mark.parametrize(("cause", "expected"), [("commit", [4, 5]), ("send", [4, 5]), ("handler", []), ("unrecognised", [])])
def test_only_the_brokers_rollbacks_wait_from_the_fourth_delivery(backend, monkeypatch, cause, expected):
    delays, runs = [], []
    monkeypatch.setattr(failures, "rollback_delay", lambda item: delays.append(item.arrival.delivery_count) or 0.0)
    monkeypatch.setattr(publisher, "delay_after_failures", lambda _: 600 if cause == "send" else 0.0)
    monkeypatch.setattr("jmsclient.jms.receiving.failure_tracker.MAX_REDELIVERY_DELAY", 0.0)
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, transacted=True)
    def book(delivery: Delivery, session: Session):
        runs.append(delivery)
        failing = cause if len(runs) <= 5 else None
        backend.refuse_commits(rollback() if failing == "commit" else None)
        backend.refuse_sends({"send": rollback(), "unrecognised": UNKNOWN}.get(failing))
        delivery.send("invoices", "invoice")
        if failing == "handler":
            session.rollback()

    backend.deliver(Q, "order")
    with worker:
        wait_until(lambda: backend.waiting("invoices"))
    assert (len(runs), delays) == (6, expected)


@pytest.mark.rule("TR-46")
@pytest.mark.parametrize("settings", [{}, {"in_doubt": "run"}, {"id_from": lambda message: message.properties["uuid"]}])
def test_recurring_rollback_holds_only_one_handler(shop, monkeypatch, settings):
    delayed = []
    monkeypatch.setattr(failures, "rollback_delay", lambda item: delayed.append(item) or 600.0)
    shop.fault = raising(rollback())
    shop.order("bad")
    with shop.worker(transacted=True, concurrency=4, **settings) as worker:
        wait_until(lambda: delayed)
        shop.backend.deliver(Q, [Message("good", properties={"uuid": f"g{number}"}) for number in range(8)])
        wait_until(lambda: len(shop.bodies("good")) >= 6 and worker.triggers[Q].counters["in_progress"])
    assert (shop.ran.count("m0"), len(delayed)) == (4, 1)


@pytest.mark.rule("TR-46")
@pytest.mark.parametrize("in_progress", ["redeliver", "in_doubt"])
def test_message_runs_as_new_after_the_delay_of_a_rollback(shop, monkeypatch, in_progress):
    monkeypatch.setattr(failures, "rollback_delay", lambda item: 0.05)

    def fault(contents, send):
        if len(shop.ran) <= 5:
            raise rollback()

    shop.fault = fault
    shop.order("bad")
    with shop.worker(transacted=True, in_progress=in_progress):
        wait_until(shop.completed)
    assert (shop.bodies("bad"), len(shop.ran), shop.stored()) == (["m0"], 6, {})


@pytest.mark.parametrize(
    "cause", [errors.ConnectionLostError(), rollback(errors.ConnectionLostError()), errors.RequestTimeoutError()]
)
def test_rollback_by_an_outage_is_not_the_brokers(cause):
    assert not is_rollback_by_broker(rollback(cause))
