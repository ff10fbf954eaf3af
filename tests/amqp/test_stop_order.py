"""A trigger stops on an Artemis queue with a redelivery delay, which would let later messages overtake released ones."""

import secrets
import threading

import pytest

from jmsclient import Delivery, Retry, Worker, connect
from tests.support.brokers.artemis import STRICT
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.rule("TR-66")]
COUNT, PREFETCH = 20, 5
UNSTARTED = [(number, 1) for number in range(1, COUNT)]


@pytest.fixture
def connection(artemis):
    with connect(artemis.url) as connection:
        yield connection


class Orders:
    """A queue with a backlog, and a trigger whose first call waits for `gate`."""

    def __init__(self, connection, worker, error=None, **settings):
        self.connection, self.worker = connection, worker
        self.queue = STRICT + secrets.token_hex(6)
        self.started, self.gate = threading.Event(), threading.Event()
        connection.administration.create_queue(self.queue)
        for number in range(COUNT):
            connection.send(self.queue, str(number), properties={"customer": "Ada"})

        @worker.trigger(self.queue, name=self.queue, prefetch=PREFETCH, **settings)
        def book(order: str, delivery: Delivery):
            self.started.set()
            self.gate.wait(2 * TIMEOUT)
            if error is not None:
                raise error

    @property
    def trigger(self):
        return self.worker.triggers[self.queue]

    def wait_for_buffer(self):
        wait_until(lambda: self.started.is_set() and self.trigger.buffer["fetched"] >= PREFETCH)

    def finish_call_during_stop(self):
        trigger = self.trigger
        self.worker.request_stop(2 * TIMEOUT)
        wait_until(lambda: trigger.buffer["released"])
        self.gate.set()

    def receive(self, count):
        with self.connection.create_session() as session:
            consumer = session.create_consumer(self.queue)
            messages = [consumer.receive(TIMEOUT) for _ in range(count)]
        return [(int(message.text), message.delivery_count) for message in messages]


@pytest.mark.parametrize(
    "settings", [{}, {"transacted": True}, {"concurrency": 2, "order_by": "customer"}], ids=["serial", "transacted", "keyed"]
)
def test_graceful_stop_keeps_the_order(artemis, connection, settings):
    orders = Orders(connection, Worker(artemis.url), **settings)
    with orders.worker:
        orders.wait_for_buffer()
        orders.finish_call_during_stop()
    assert orders.receive(COUNT - 1) == UNSTARTED


def test_message_that_awaits_its_retry_stays_first(artemis, connection):
    orders = Orders(connection, Worker(artemis.url), error=ConnectionRefusedError(), retry=Retry(1, first=TIMEOUT))
    orders.gate.set()
    with orders.worker:
        orders.wait_for_buffer()
    assert orders.receive(COUNT) == [(0, 1), *UNSTARTED]


def test_trigger_does_not_wait_for_a_slower_one(artemis, connection):
    worker = Worker(artemis.url)
    slow, quick = Orders(connection, worker), Orders(connection, worker)
    with worker:
        slow.wait_for_buffer()
        quick.wait_for_buffer()
        quick.finish_call_during_stop()
        received = quick.receive(COUNT - 1)
        slow.gate.set()
    assert sorted(received) == UNSTARTED


@pytest.mark.parametrize(
    "end", [lambda orders: orders.worker.request_stop(0), lambda orders: orders.trigger.disable(0)], ids=["stop", "disable"]
)
@pytest.mark.parametrize("transacted", [False, True])
def test_unstarted_messages_return_uncounted_after_the_grace_period(artemis, connection, end, transacted):
    orders = Orders(connection, Worker(artemis.url), transacted=transacted)
    with orders.worker:
        orders.wait_for_buffer()
        end(orders)
        received = orders.receive(COUNT)
        orders.gate.set()
    assert sorted(received) == [(0, 2), *UNSTARTED]


def test_transaction_that_outlasts_the_grace_period_sends_nothing(artemis, connection):
    source, output = artemis.strict_queue(), artemis.strict_queue()
    worker, started, gate, threads = Worker(artemis.url), threading.Event(), threading.Event(), []

    @worker.trigger(source, transacted=True)
    def book(order: str, delivery: Delivery):
        delivery.send(output, order)
        threads.append(threading.current_thread())
        started.set()
        gate.wait(2 * TIMEOUT)

    connection.send(source, "17")
    session = connection.create_session()
    with worker:
        assert started.wait(TIMEOUT)
        worker.request_stop(0)
        assert session.create_consumer(source).receive(TIMEOUT).text == "17"
        gate.set()
        threads[0].join(TIMEOUT)
    connection.send(output, "end")
    assert session.create_consumer(output).receive(TIMEOUT).text == "end"
