"""A consumer's problem stays with that consumer, and a worker copes with few sessions."""

import threading

import pytest

from jmsclient import Delivery, Worker, events
from jmsclient_jvm.receivers import pooled

from .fixtures import URL, put, wait_until


@pytest.fixture
def heard():
    """The names of the events so far."""
    names = []
    unsubscribe = events.subscribe(lambda event: names.append(event.name))
    yield names
    unsubscribe()


def recording_worker(*queues, **options):
    """Return a worker, and the list of each message's text and delivery count."""
    worker, seen = Worker(URL, history="memory:"), []
    for queue in queues:

        @worker.trigger(queue, name=queue, **options)
        def record(text: str, delivery: Delivery):
            seen.append((text, delivery.message.delivery_count))

    return worker, seen


def disable_get(manager):
    manager.getDisabled.add("BROKEN")
    return manager.getDisabled.clear


def put_oversized(manager):
    manager.maxLength.set(1000)
    put("BROKEN", "x" * 2000)
    return lambda: manager.get("BROKEN")


def put_unparsable(manager):
    manager.putUnparsable("BROKEN")
    return lambda: wait_until(lambda: manager.get("BROKEN"))


@pytest.mark.parametrize("break_queue", [disable_get, put_oversized, put_unparsable])
def test_only_the_affected_trigger_waits_and_it_resumes(manager, heard, break_queue):
    worker, seen = recording_worker("BROKEN", "HEALTHY")
    with worker:
        connects = manager.connects.get()
        repair = break_queue(manager)
        wait_until(lambda: "receive_failed" in heard)
        put("HEALTHY", "meanwhile")
        wait_until(lambda: seen)
        repair()
        put("BROKEN", "afterwards")
        wait_until(lambda: len(seen) == 2 and "receive_resumed" in heard)
    assert seen == [("meanwhile", 1), ("afterwards", 1)]
    assert (manager.connects.get(), heard.count("receive_failed")) == (connects, 1)


def test_a_failed_commit_repeats_no_handler_and_keeps_the_connection(manager, session, heard):
    worker, seen = Worker(URL, history="memory:"), []

    @worker.trigger("ORDERS")
    def book(order: str):
        seen.append(order)
        manager.failingCommits.set(order == "1")

    with worker:
        connects = manager.connects.get()
        session.create_producer("ORDERS").send("1", properties={"uuid": "1"})
        wait_until(lambda: "settlement_failed" in heard)
        put("ORDERS", "2")
        wait_until(lambda: "2" in seen)
    assert (seen, manager.depth("ORDERS"), manager.depth("DLQ"), manager.connects.get()) == (["1", "2"], 0, 0, connects)


def test_at_a_session_limit_handlers_still_send_and_nothing_is_backed_out(manager, heard):
    worker, counts = Worker(URL), []
    manager.maxSessions.set(manager.openSessions.get() + 6)

    @worker.trigger("ORDERS", concurrency=16)
    def book(order: str, delivery: Delivery):
        wait_until(lambda: "session_limit" in heard)
        counts.append(delivery.message.delivery_count)
        delivery.send("BOOKED", order)

    for number in range(40):
        put("ORDERS", str(number))
    with worker:
        wait_until(lambda: manager.depth("BOOKED") == 40)
    assert (counts, heard.count("session_limit")) == ([1] * 40, 1)


def test_idle_sessions_are_closed(manager, monkeypatch):
    monkeypatch.setattr(pooled, "IDLE_TIMEOUT", 0.1)
    worker, together = Worker(URL), threading.Barrier(9)

    @worker.trigger("ORDERS", concurrency=8)
    def book(order: str):
        together.wait(30)

    with worker:
        idle = manager.openSessions.get()
        for number in range(8):
            put("ORDERS", str(number))
        together.wait(30)
        assert manager.peakSessions.get() >= 8
        wait_until(lambda: manager.openSessions.get() <= idle)


def test_idle_triggers_need_few_threads(manager):
    before = threading.active_count()
    with recording_worker(*(f"Q{number}" for number in range(10)), concurrency=32)[0]:
        assert threading.active_count() - before < 40
