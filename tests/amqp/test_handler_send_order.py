"""Tests that the messages sent by one handler call arrive in order, on brokers on which they share a transaction."""

import uuid

import pytest

from jmsclient import Delivery, Worker, connect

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
