"""Tests stopping before a broker transaction commits, and sending after a history transaction has committed (TR-36, TR-37)."""

import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from jmsclient import Delivery, Session, Worker, aio, errors
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.trigger.pipeline import shutdown
from jmsclient.trigger.state.parked_sends import outgoing_of
from tests.support.trigger.publishing import (
    FULL,
    Q,
    raising,
    unconfirmed,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(120)


def handlers(begin, release):
    def plain(delivery: Delivery):
        begin(delivery)
        delivery.send("out", "invoice")

    async def awaiting(delivery: Delivery):
        plain(delivery)

    def batch(deliveries: list[Delivery]):
        plain(deliveries[0])

    def session(delivery: Delivery, session: Session):
        begin(delivery)
        session.create_producer("out").send("invoice")

    async def async_session(delivery: Delivery, session: aio.Session):
        begin(delivery)
        await (await session.create_producer("out")).send("invoice")

    def busy(delivery: Delivery):
        plain(delivery)
        release.wait(60)

    return locals()


OUTLASTS_STOP = pytest.mark.leaves_running("the handler's task waits for the broker beyond the stop")


@pytest.mark.parametrize(
    "kind", ["plain", "awaiting", "batch", "session", pytest.param("async_session", marks=OUTLASTS_STOP), "busy"]
)
@pytest.mark.slow_except(1)
def test_stop_during_an_outage_leaves_a_message_in_doubt_only_if_its_handler_is_still_running(shop, release, monkeypatch, kind):
    monkeypatch.setattr(shutdown, "CLEANUP_TIMEOUT", 1.0 if kind == "async_session" else 0.05)
    backend, reruns = shop.backend, []

    def begin(delivery):
        if not reruns:
            backend.refuse_connect(errors.ConnectionLostError("down"))
            backend.lose_link()
        reruns.append(delivery.rerun_after_rollback)

    def worker():
        new_worker = Worker(f"failover:({backend.url})?max_reconnect_delay=0.05", history=shop.history)
        new_worker.trigger(Q, transacted=True, batch=2 if kind == "batch" else 1)(handlers(begin, release)[kind])
        return new_worker

    def is_blocked():
        (work,) = pipeline._parts.in_flight.running.values()
        return (
            kind in ("async_session", "busy")
            or work.call.state == "sending"
            or pipeline._parts.shutdown._transaction.is_in_session_call()
        )

    shop.order("order")
    with worker() as first:
        pipeline = first.triggers[Q].pipeline
        wait_until(lambda: reruns and is_blocked())
        first.stop(0)
    entry = shop.history.lookup(Q, "m0", source="uuid")
    assert entry.state.value == ("processing" if kind == "busy" else "retrying")
    if kind != "busy":
        backend.refuse_connect(None)
        with worker():
            wait_until(shop.completed)
        assert (reruns, shop.bodies("out")) == ([False, True], ["invoice"])


@pytest.mark.parametrize("kind", ["plain", "async"])
@pytest.mark.parametrize("outage", [True, False])
def test_connection_error_counts_as_rollback_only_during_outage(shop, events, kind, outage):
    backend, worker = shop.backend, Worker(f"failover:({shop.backend.url})?max_reconnect_delay=0.05", history=shop.history)

    def plain(delivery: Delivery):
        shop.ran.append(delivery.rerun_after_rollback)
        if delivery.attempt > 1:
            return
        if outage:
            backend.refuse_connect(errors.ConnectionLostError("down"))
            backend.lose_link()
            wait_until(lambda: any(event.name == "link_lost" for event in events))
        raise errors.SendError("not restored in time", unsent=["ID:1"]) from errors.ConnectionLostError("down")

    async def awaiting(delivery: Delivery):
        plain(delivery)

    worker.trigger(Q, transacted=True, error_destination="DLQ")(plain if kind == "plain" else awaiting)
    shop.order("order")
    with worker:
        wait_until(lambda: any(event.name in ("commit_rolled_back", "handler_failed") for event in events))
        backend.refuse_connect(None)
        wait_until(shop.completed)
    assert (shop.ran, shop.bodies("DLQ")) == (([False, True], []) if outage else ([False], ["order"]))


def test_transacted_handler_waits_for_paused_destination(shop, events):
    shop.fault = raising(errors.DestinationPausedError("paused"))
    shop.order("first bad")
    with shop.worker(transacted=True):
        wait_until(lambda: len(shop.attempts) > 3)
        shop.fault = None
        wait_until(shop.completed)
    assert (shop.ran, shop.bodies("first"), shop.bodies("bad"), shop.bodies("DLQ")) == (["m0"], ["m0"], ["m0"], [])
    assert [event.name for event in events].count("send_delayed") == 1


@pytest.fixture
def committing(shop, tmp_path, monkeypatch):
    """Return a factory for workers whose history calls `callback(delivery)` after each commit, like Django's `on_commit`."""
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        shop.history, real, callbacks = history, history.transaction, threading.local()

        @contextmanager
        def transaction(completion):
            with real(completion) as opened:
                yield opened
            callbacks.latest()

        def worker(callback, **settings):
            def book(delivery: Delivery, transaction: HistoryTransaction):
                shop.ran.append(delivery.message.body)
                callbacks.latest = lambda: callback(delivery)

            new_worker = Worker(shop.backend.url, history=history)
            new_worker.trigger(Q, error_destination="DLQ", **settings)(book)
            return new_worker

        monkeypatch.setattr(history, "transaction", transaction)
        yield worker


def invoice(delivery):
    delivery.send("bad", delivery.message.body)


def test_next_worker_sends_the_messages_that_a_commit_callback_left_unsent_at_stop(shop, committing, events):
    shop.fault = FULL
    shop.order("a", "b")
    with committing(invoice, concurrency=2, outbox=False) as worker:
        wait_until(lambda: shop.completed() == 2)
        worker.stop(0.05)
    shop.fault = None
    with committing(invoice, outbox=False):
        wait_until(lambda: len(shop.bodies("bad")) == 2)
    assert sorted(shop.ran) == sorted(shop.bodies("bad")) == ["a", "b"]
    assert [event.name for event in events].count("send_after_commit") == 1


@pytest.mark.parametrize("fault", [unconfirmed, raising(errors.InvalidDestinationError("missing"))])
def test_unconfirmed_send_from_commit_callback_is_parked(shop, committing, fault):
    shop.fault = fault
    shop.order("a")
    with committing(invoice, in_doubt="acknowledge", outbox=False):
        wait_until(shop.history.in_doubt)
    (parked,) = shop.history.in_doubt()
    assert (parked.reason, [content.body() for _, content in outgoing_of(parked)]) == ("send_in_doubt", ["a"])


def test_commit_callback_that_repeats_a_uuid_is_warned(shop, committing, events):
    shop.order("a")
    with committing(lambda delivery: [delivery.send("bad", line, properties={"uuid": "a"}) for line in "12"]):
        wait_until(lambda: len(shop.bodies("bad")) == 2)
    assert [event.name for event in events].count("uuid_repeated") == 1


def test_another_thread_cannot_send_during_the_commit(shop, committing):
    results = []
    shop.order("a")
    with ThreadPoolExecutor(1) as pool, committing(lambda delivery: results.append(pool.submit(invoice, delivery).exception())):
        wait_until(lambda: results)
    assert isinstance(results[0], errors.IllegalStateError)
    assert shop.bodies("bad") == []
