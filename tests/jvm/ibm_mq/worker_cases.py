"""A worker on the IBM MQ double."""

import time
from types import SimpleNamespace

import jpype
import pytest

from jmsclient import AcknowledgeMode, Delivery, Message, MessageKind, Queue, Retry, TransientError, Worker, connect
from jmsclient.jms.connection import core_of
from jmsclient.transport.contract import ACCEPT, ReceiverSpec
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import TIMEOUT, wait_until

UNTESTED = "jvm:?factory=IbmMqDouble&profile=none"


def test_worker_drops_duplicates_and_survives_a_broken_connection(manager, session):
    worker, done = Worker(URL, history="memory:"), []

    @worker.trigger("ORDERS", concurrency=4)
    def book(order: str):
        if order == "bad":
            raise ValueError(order)
        done.append(order)

    session.create_producer("ORDERS").send_many(Message(order, properties={"uuid": order}) for order in ("1", "2", "1", "bad"))
    with worker:
        wait_until(lambda: len(done) == 2 and manager.depth("DLQ") and not manager.depth("ORDERS"))
        manager.breakConnections()
        put("ORDERS", "3".encode("cp500"), CodedCharSetId=500)
        wait_until(lambda: "3" in done)
    assert sorted(done) == ["1", "2", "3"]


@pytest.mark.parametrize("concurrency", [1, 4])
def test_failing_transacted_handler_is_retried_or_dead_lettered_once(manager, concurrency):
    worker, runs = Worker(URL), []

    @worker.trigger("ORDERS", transacted=True, concurrency=concurrency, retry=Retry(1, first=0.01))
    def book(order: str, delivery: Delivery):
        runs.append(order)
        delivery.send("BOOKED", order)
        if runs.count(order) == 1:
            raise {"busy": TransientError, "bad": ValueError}[order](order)

    put("ORDERS", "bad")
    put("ORDERS", "busy")
    with worker:
        wait_until(lambda: manager.depth("BOOKED") and manager.depth("DLQ"))
    assert (sorted(runs), [manager.depth(queue) for queue in ("ORDERS", "BOOKED", "DLQ")]) == (["bad", "busy", "busy"], [0, 1, 1])


@pytest.mark.parametrize("message", [Message("tea"), Message(b"\0\1"), Message({"cups": 2}, kind=MessageKind.MAP)])
def test_message_body_round_trips_through_ibm_mq(session, message):
    session.create_producer("Q").send(message)
    assert session.create_consumer("Q").receive(30).body == message.body


@pytest.mark.rule("RA-6")
@pytest.mark.parametrize(
    ("url", "transit_time"),
    [(URL, 10), (UNTESTED, 10), (f"{UNTESTED}&timed_receive=no", 1000)],
    ids=["ibm_mq", "untested", "untimed"],
)
def test_read_ahead_keeps_the_order_if_timed_receives_are_overtaken(manager, url, transit_time):
    texts = [str(number) for number in range(100)]
    for text in texts:
        put("ORDERS", text, Persistence=0)
    manager.transitTime.set(transit_time)
    with connect(url) as connection:
        consumer = connection.create_session().create_consumer("queue:///ORDERS?readAheadAllowed=YES")
        assert [consumer.receive(30).text for _ in texts] == texts
        assert "acknowledged in batches" in consumer.read_ahead.explain()


def test_consumers_of_one_transaction_keep_the_order_if_timed_receives_are_overtaken(manager):
    texts = [str(number) for number in range(10)]
    for text in texts:
        put("ORDERS", text)
    manager.transitTime.set(10)
    with connect(UNTESTED) as connection:
        session = connection.create_session(AcknowledgeMode.TRANSACTED)
        consumer, _ = map(session.create_consumer, ("ORDERS", "IDLE"))
        assert [consumer.receive(30).text for _ in texts] == texts


@pytest.mark.parametrize("settings", [{}, {"concurrency": 4}, {"concurrency": 4, "transacted": True}], ids=str)
def test_standby_takes_over_a_noshare_queue(manager, session, settings):
    manager.noShare.add("SOLE")
    handled, producer = [], session.create_producer("SOLE")

    def create(role):
        worker = Worker(URL)

        @worker.trigger("SOLE", **settings)
        def book(order: str):
            handled.append((role, order))

        return worker

    with create("active") as active:
        producer.send_many(map(str, range(20)))
        wait_until(lambda: len(handled) == 20)
        with create("standby") as standby:
            producer.send_many(map(str, range(20, 30)))
            wait_until(lambda: len(handled) == 30)
            assert standby.triggers["SOLE"].running
            active.stop()
            producer.send("30")
            wait_until(lambda: len(handled) == 31)
    assert sorted(int(order) for _, order in handled) == list(range(31))
    assert handled[-1] == ("standby", "30")


def test_idle_sessions_keep_no_committed_messages_on_the_heap(manager):
    worker = Worker(URL)

    @worker.trigger("LARGE", concurrency=8)
    def book(order: str):
        pass

    def kept():
        jpype.java.lang.System.gc()
        return sum(not reference.refersTo(None) for reference in manager.received)

    for _ in range(40):
        put("LARGE", "tea")
    with worker:
        wait_until(lambda: worker.triggers["LARGE"].counters["completed"] == 40)
        wait_until(lambda: kept() == 0)


def test_flush_does_not_wait_for_the_poll_after_a_commit(manager):
    arrivals = []
    sink = SimpleNamespace(delivered=arrivals.extend, recall=None, closed=lambda error: None)
    put("QUIET", "tea")
    with connect(f"{URL}&poll_interval={2 * TIMEOUT}") as connection:
        session = core_of(connection).transport.open_session(transacted=False, deadline=None)
        receiver = session.open_receiver(ReceiverSpec(destination=Queue("QUIET"), concurrency=4), sink, None)
        receiver.request(1)
        receiver.settle(wait_until(lambda: arrivals), ACCEPT)
        receiver.request(1)
        session.flush(time.monotonic() + TIMEOUT)
        manager.breakConnections()  # ends the poll, and would return an uncommitted message
    assert manager.depth("QUIET") == 0


@pytest.mark.rule("TR-71.4")
@pytest.mark.parametrize(("flags", "has_history"), [("", False), ("", True), ("?readAheadAllowed=YES", False)])
def test_concurrent_trigger_keeps_the_order_of_groups_that_the_broker_does_not_assign(session, tmp_path, flags, has_history):
    events, runs = [f"{customer}{number}" for number in range(150) for customer in "ab"], []
    worker = Worker(URL, history=f"sqlite:{tmp_path / 'history.db'}" if has_history else None)

    @worker.trigger(f"queue:///ORDERS{flags}", concurrency=8)
    def apply(event: str):
        runs.append(event)

    producer = session.create_producer("ORDERS", persistent=not flags)
    producer.send_many(Message(event, properties={"JMSXGroupID": event[0]}) for event in events)
    with worker:
        wait_until(lambda: len(runs) == len(events))
    assert sorted(runs, key=lambda event: event[0]) == sorted(events, key=lambda event: event[0])
