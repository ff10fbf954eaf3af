"""Tests that the messages sent by one handler call arrive in order, on brokers on which they share a transaction."""

import uuid

import pytest

from jmsclient import Delivery, Worker, connect
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real


@pytest.mark.parametrize("broker", ["broker_j", "classic"])
def test_concurrent_handlers_each_keep_send_order(request, broker):
    url, source, target = (
        request.getfixturevalue(f"{broker}_url"),
        f"live.files-{uuid.uuid4().hex}",
        f"live.lines-{uuid.uuid4().hex}",
    )
    worker, lines = Worker(url, history="memory:"), {name: [] for name in "abcd"}

    @worker.trigger(source, concurrency=4)
    def split(name: str, delivery: Delivery):
        for number in range(200):
            delivery.send(target, f"{name}{number}")

    with connect(url) as connection, worker:
        consumer = connection.create_session().create_consumer(target)
        for name in lines:
            connection.send(source, name)
        for _ in range(800):
            body = consumer.receive(30).body
            lines[body[0]].append(int(body[1:]))
    assert lines == {name: list(range(200)) for name in lines}


@pytest.mark.parametrize("concurrency", [1, 4])
def test_id_that_artemis_knows_drops_only_its_own_messages(artemis_url, concurrency):
    source, target = f"live.orders-{uuid.uuid4().hex}", f"live.lines-{uuid.uuid4().hex}"
    worker = Worker(artemis_url, history="memory:")

    @worker.trigger(source, concurrency=concurrency)
    def split(order: str, delivery: Delivery):
        for number in range(3):
            delivery.send(target, f"{order}{number}", properties={"_AMQ_DUPL_ID": order})

    with connect(artemis_url) as connection:
        connection.send(target, "known", properties={"_AMQ_DUPL_ID": "b"})
        connection.create_session().create_producer(source).send_many(list("abc"))
        with worker:
            wait_until(lambda: worker.triggers[source].counters["completed"] == 3)
        lines = sorted(message.body for message in connection.create_session().create_browser(target))
    assert lines == ["a0", "a1", "a2", "c0", "c1", "c2", "known"]
