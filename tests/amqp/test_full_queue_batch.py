"""A transacted batch sends to an Artemis queue with the policy FAIL, which has room for only a part of the batch."""

import secrets

import pytest

from jmsclient import Delivery, Worker, connect
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.rule("TR-45")]
ORDERS = [str(number) for number in range(40)]


def test_orders_that_do_not_fit_run_once_and_reach_the_error_destination(artemis, tmp_path):
    orders, invoices, failed = (f"{name}.{secrets.token_hex(6)}" for name in ("orders", "invoices", "failed"))
    worker, runs = Worker(artemis.url, history=f"sqlite:{tmp_path}/history.db"), []

    @worker.trigger(orders, transacted=True, batch=10, error_destination=failed)
    def book(deliveries: list[Delivery]):
        for delivery in deliveries:
            runs.append(delivery.message.text)
            delivery.send(invoices, delivery.message.text.ljust(10_000))

    with connect(artemis.url) as connection:
        connection.administration.create_queue(invoices, bytes_maximum=150_000)
        for order in ORDERS:
            connection.send(orders, order)
        with worker:
            wait_until(lambda: len(runs) > len(ORDERS) or worker.triggers[orders].counters["completed"] == len(ORDERS))
            dead_lettered = worker.triggers[orders].counters["dead_lettered"]
        assert runs == ORDERS
        assert 0 < dead_lettered < len(ORDERS)
        session = connection.create_session()
        found = []
        for queue, count in ((invoices, len(ORDERS) - dead_lettered), (failed, dead_lettered)):
            consumer = session.create_consumer(queue)
            found += [consumer.receive_body(str, TIMEOUT).strip() for _ in range(count)]
    assert sorted(found, key=int) == ORDERS
