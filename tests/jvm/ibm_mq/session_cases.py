"""How many sessions, commits and deliveries a trigger uses on the IBM MQ double."""

import threading
import time
from collections import Counter

import pytest

from jmsclient import Delivery, Message, Retry, TransientError, Worker
from jmsclient.history import open_history
from jmsclient_jvm.receivers.concurrent import ConcurrentReceiver
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

UNKNOWN = "jvm:?factory=IbmMqDouble&profile=none"


@pytest.fixture
def history(tmp_path):
    url = f"sqlite:{tmp_path}/history.db"
    with open_history(url) as store:
        store.trust()
    return url


def fill(count, **fields):
    texts = [str(number) for number in range(count)]
    for text in texts:
        put("ORDERS", text, **fields)
    return texts


def held(worker):
    """Return the number of messages that the worker has received, once that number has stopped growing."""
    (trigger,), count = worker.triggers.values(), -1
    while count != (count := trigger.buffer["fetched"]):
        time.sleep(0.3)
    return count


@pytest.mark.rule("IF-46")
@pytest.mark.parametrize(
    ("kind", "options", "persistence", "expected"),
    [
        ("trusted", {}, 1, 8),
        ("trusted", {"prefetch": 5}, 1, 5),
        ("trusted", {"non_persistent": "bypass"}, 0, 4),
        ("memory", {}, 1, 4),
        ("none", {}, 1, 4),
    ],
    ids=str,
)
def test_trigger_receives_ahead_only_if_its_history_would_recognise_the_messages(
    manager, history, kind, options, persistence, expected
):
    worker, gate = Worker(URL, history={"trusted": history, "memory": "memory:", "none": None}[kind]), threading.Event()
    running = threading.Barrier(5)

    @worker.trigger("ORDERS", concurrency=4, **options)
    def book(order: str):
        if not gate.is_set():
            running.wait(30)
            gate.wait(30)

    fill(20, Persistence=persistence)
    with worker:
        running.wait(30)
        count = held(worker)
        gate.set()
    assert count == expected if expected < 8 else 4 < count <= 10


@pytest.mark.rule("IF-46")
def test_idle_trigger_has_one_waiting_receive(manager, history):
    worker, done = Worker(f"{URL}&poll_interval=0.05", history=history), []

    @worker.trigger("ORDERS", concurrency=8)
    def book(order: str):
        time.sleep(0.01)
        done.append(order)

    fill(100)

    def polls_in_half_a_second():
        before, start = manager.gets.get(), time.monotonic()
        time.sleep(0.5)
        return (manager.gets.get() - before) / (time.monotonic() - start) / 2

    with worker:
        wait_until(lambda: len(done) == 100)
        assert manager.peakSessions.get() >= 8
        wait_until(lambda: polls_in_half_a_second() <= 12)


@pytest.mark.rule("IF-46")
@pytest.mark.parametrize("options", [{"ordered": False}, {"concurrency": 3}, {"concurrency": 3, "batch": 2}], ids=str)
def test_messages_that_wait_for_a_retry_take_no_place_of_a_handler(manager, options):
    worker, done = Worker(URL, history="memory:"), []
    failing = fill(12)[: options.get("concurrency", 1) * options.get("batch", 1)]

    def book(order: str):
        if order in failing:
            raise TransientError("later")
        done.append(order)

    def book_all(orders: list[str], deliveries: list[Delivery]):
        for order, delivery in zip(orders, deliveries, strict=True):
            delivery.fail(TransientError("later")) if order in failing else done.append(order)

    worker.trigger("ORDERS", retry=Retry(1, first=600), **options)(book_all if "batch" in options else book)
    with worker:
        wait_until(lambda: len(done) == 12 - len(failing))


@pytest.mark.rule("IF-46")
@pytest.mark.parametrize("waiting", [4, 34])
def test_waiting_for_another_worker_uses_up_no_delivery(manager, session, history, waiting):
    """A second worker gets copies of the messages that the first is running. 34 of them exceed its window and allowance of 30."""
    first, second, gate, started, done = Worker(URL, history=history), Worker(URL, history=history), threading.Event(), [], []

    @first.trigger("FIRST", name="book", concurrency=waiting)
    def block(order: str):
        started.append(order)
        gate.wait(30)

    @second.trigger("ORDERS", name="book", concurrency=4)
    def book(order: str):
        done.append(order)

    copies = [Message(str(number), properties={"uuid": f"order-{number}"}) for number in range(waiting)]
    session.create_producer("FIRST").send_many(copies)
    session.create_producer("ORDERS").send_many([*copies, "last"])
    with first:
        wait_until(lambda: len(started) == waiting)
        with second:
            trigger = second.triggers["book"]
            wait_until(lambda: done if waiting == 4 else trigger.counters["in_progress"] >= 30)
            assert (held(second), trigger.buffer["released"]) == (min(waiting + 1, 30), 0)
            gate.set()
            wait_until(lambda: done == ["last"] and trigger.counters["duplicate"] == waiting)
            assert trigger.buffer["fetched"] == waiting + 1


@pytest.mark.rule("IF-45")
@pytest.mark.parametrize(
    ("options", "is_grouped"), [({}, True), ({"concurrency": 2}, True), ({"on_error": "redeliver"}, False)], ids=str
)
def test_batch_shares_one_session_and_one_commit(manager, history, options, is_grouped):
    worker, done, commits = Worker(URL, history=history), [], []

    @worker.trigger("ORDERS", batch=20, batch_wait=5, **options)
    def book(orders: list[str]):
        commits.append(manager.commits.get())
        done.extend(orders)

    texts = fill(120)
    before = manager.commits.get()
    with worker:
        wait_until(lambda: len(done) == 120)
    assert (sorted(done, key=int) if "concurrency" in options else done, manager.depth("ORDERS")) == (texts, 0)
    assert (manager.peakSessions.get() <= 6, max(commits) - before <= 10) == (is_grouped, is_grouped)


@pytest.mark.rule("IF-45")
def test_rollback_of_a_batch_repeats_no_handler_and_raises_each_count_once(manager, history):
    """An exhausted retry suspends the trigger and releases its message, which rolls back the accepted members too."""
    worker, runs = Worker(URL, history=history), []

    @worker.trigger("ORDERS", name="book", batch=5, batch_wait=5, on_retry_failure="suspend")
    def book(orders: list[str], deliveries: list[Delivery]):
        for order, delivery in zip(orders, deliveries, strict=True):
            runs.append((order, delivery.message.delivery_count))
            if order == "2" and delivery.attempt < 4:
                delivery.fail(TransientError("later"))

    texts = fill(5)
    with worker:
        trigger = worker.triggers["book"]
        wait_until(lambda: trigger.resume() or len(runs) >= 8)
    assert [count for order, count in runs if order == "2"] == [1, 2, 2, 2]  # it is kept after its first return
    assert Counter(order for order, _ in runs) == {**dict.fromkeys(texts, 1), "2": 4}
    assert (trigger.counters["duplicate"], manager.depth("ORDERS")) == (4, 0)


@pytest.mark.rule("IF-45")
@pytest.mark.parametrize("is_durable", [True, False])
def test_finished_members_of_a_batch_leave_the_queue_although_one_waits_at_each_stop(manager, history, is_durable):
    """An empty `memory:` history doubts every redelivery after the restart, so it dead-letters each member that has come back."""

    def book(orders: list[str], deliveries: list[Delivery]):
        for order, delivery in zip(orders, deliveries, strict=True):
            runs.append(order)
            if order == "4":
                delivery.fail(TransientError("later"))

    texts, runs = fill(5), []
    for start in (1, 2):
        worker = Worker(URL, history=history if is_durable else "memory:")
        worker.trigger("ORDERS", batch=5, batch_wait=0.2, ordered=False, retry=Retry(9, first=60))(book)
        with worker:
            wait_until(lambda start=start: runs.count("4") + manager.depth("DLQ") >= start)
    if is_durable:
        assert (sorted(runs), manager.depth("ORDERS"), manager.depth("DLQ")) == ([*texts, "4"], 1, 0)
    else:
        assert (sorted(runs), manager.depth("ORDERS"), manager.depth("DLQ")) == (texts, 0, 1)
        assert bytes(manager.get("DLQ").data()).endswith(b"4")


@pytest.mark.parametrize("options", [{"concurrency": 4}, {"batch": 4}], ids=str)
def test_failed_commits_and_receives_repeat_no_handler(manager, history, options):
    worker, done = Worker(URL, history=history), []

    def book(order: str):
        done.append(order)
        if order == "10":
            manager.failingCommits.set(3)
        if order == "20":
            manager.getDisabled.add("ORDERS")
            threading.Timer(0.3, manager.getDisabled.clear).start()

    def book_all(orders: list[str]):
        for order in orders:
            book(order)

    worker.trigger("ORDERS", **options)(book_all if "batch" in options else book)
    texts, connects = fill(40), manager.connects.get()
    with worker:
        wait_until(lambda: len(done) >= 40 and not manager.depth("ORDERS"))
    assert sorted(done, key=int) == texts
    assert manager.connects.get() - connects <= 2


def test_trigger_gives_up_receiving_ahead_if_another_lacks_sessions(manager, history):
    worker, barrier, done = Worker(URL, history=history), threading.Barrier(5), []
    manager.maxSessions.set(manager.openSessions.get() + 11)

    @worker.trigger("ORDERS", concurrency=4)
    def busy(order: str):
        time.sleep(0.02)
        done.append(order)
        put("ORDERS", "more")

    @worker.trigger("LATE", concurrency=4)
    def late(order: str):
        barrier.wait(30)

    fill(30)
    with worker:
        wait_until(lambda: len(done) > 50)
        for _ in range(4):
            put("LATE", "order")
        barrier.wait(30)


@pytest.mark.rule("IF-46")
@pytest.mark.parametrize(("url", "is_parallel"), [(URL, True), (UNKNOWN, False), (f"{UNKNOWN}&client_prefetch=off", True)])
def test_client_that_may_prefetch_receives_on_one_session_at_a_time(manager, monkeypatch, url, is_parallel):
    """Prefetching consumers would take each other's messages, and some brokers count a delivery whenever one of them is closed."""
    worker, done, opened, open_receiver = Worker(url), [], [], ConcurrentReceiver.open
    monkeypatch.setattr(ConcurrentReceiver, "open", lambda receiver: opened.append(open_receiver(receiver)))

    @worker.trigger("ORDERS", concurrency=4)
    def book(order: str):
        done.append(order)

    fill(8)
    with worker:
        wait_until(lambda: len(done) == 8)
    assert bool(opened) == is_parallel
