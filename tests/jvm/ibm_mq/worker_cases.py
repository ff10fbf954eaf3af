"""A worker on the IBM MQ double."""

import pytest

from jmsclient import Message, MessageKind, Worker

from .fixtures import URL, put, wait_until


def test_a_worker_drops_duplicates_and_survives_a_broken_connection(manager, session):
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


@pytest.mark.parametrize("message", [Message("tea"), Message(b"\0\1"), Message({"cups": 2}, kind=MessageKind.MAP)])
def test_a_body_survives_the_conversion(session, message):
    session.create_producer("Q").send(message)
    assert session.create_consumer("Q").receive(30).body == message.body
