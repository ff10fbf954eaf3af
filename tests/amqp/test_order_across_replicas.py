"""Replicas keep the order of `order_by` on the queues for which the broker also picks one active consumer."""

import secrets
import threading

import pytest

from jmsclient import Worker, connect
from tests.support.amqp.rabbitmq import channel_to
from tests.support.brokers.artemis import Artemis
from tests.support.brokers.fixtures import started
from tests.support.docs import ROOT, blocks
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]

CUSTOMERS = 3
COUNT = 300
"""More messages than one replica prefetches, so that an ordinary queue would give the rest to the second replica at once."""


class ExclusiveArtemis(Artemis):
    """An Artemis broker with the exclusive queue `orders`, declared as its page says."""

    def prepare(self):
        super().prepare()
        (address,) = [block.text for block in blocks(ROOT / "docs/howto/artemis.md") if 'exclusive="true"' in block.text]
        self.edit_settings({"</addresses>": f"{address}</addresses>"})


@pytest.fixture
def exclusive_artemis(tmp_path_factory):
    yield from started(ExclusiveArtemis, tmp_path_factory)


def assert_deployment_keeps_the_order(url, queue, folder):
    """Start a second replica while the first is busy with a backlog, and then stop the first."""
    running, booked, gate = [], [], threading.Event()

    def replica(name):
        worker = Worker(url, history=f"sqlite:{folder / 'history.db'}")

        @worker.trigger(queue, id_from="body.id", concurrency=8, order_by="body.customer")
        def book(order: dict):
            running.append(order["id"])
            if name == "old":
                gate.wait(4 * TIMEOUT)
            booked.append((name, order["id"]))

        return worker

    with connect(url) as connection:
        for number in range(COUNT):
            connection.send(queue, {"id": number, "customer": number % CUSTOMERS})
    with replica("old") as old:
        wait_until(lambda: len(running) == CUSTOMERS, message="the active replica does not run the customers concurrently")
        with replica("new"):
            old.request_stop(4 * TIMEOUT)
            gate.set()
            wait_until(lambda: len(booked) >= COUNT, message=lambda: booked)

    for customer in range(CUSTOMERS):
        assert [number for _, number in booked if number % CUSTOMERS == customer] == list(range(customer, COUNT, CUSTOMERS))
    assert {name for name, _ in booked} == {"old", "new"}


def test_exclusive_artemis_queue_keeps_the_order(exclusive_artemis, tmp_path):
    assert_deployment_keeps_the_order(exclusive_artemis.url, "orders", tmp_path)


def test_single_active_consumer_on_rabbitmq_keeps_the_order(rabbitmq42_url, tmp_path):
    queue = f"orders-{secrets.token_hex(6)}"
    with channel_to(rabbitmq42_url) as channel:
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum", "x-single-active-consumer": True})
    assert_deployment_keeps_the_order(rabbitmq42_url, queue, tmp_path)
