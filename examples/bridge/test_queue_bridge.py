"""Run with `pytest examples/bridge`. The source is an embedded broker and the target is the broker of `jms`."""

from collections.abc import Iterator
from unittest.mock import patch

import pytest
from queue_bridge import bridge

from jmsclient import Delivery, Message, MessageProducer, SendError, Worker, connect
from jmsclient.testing import Jms

SOURCE = "embedded:source?private=yes"


@pytest.fixture
def source() -> Iterator[MessageProducer]:
    with connect(SOURCE) as connection:
        yield connection.create_session().create_producer("orders")


def test_body_headers_and_properties_arrive(jms: Jms, source: MessageProducer) -> None:
    original_id = source.send({"id": 17}, properties={"region": "EU"}, priority=7, correlation_id="cart-3", time_to_live=600)
    bridge(SOURCE, jms.url, "orders", idle_timeout=0)
    copy = jms.receive("orders")
    assert (copy.body, copy.priority, copy.correlation_id) == ({"id": 17}, 7, "cart-3")
    assert (copy.properties["region"], copy.properties["uuid"]) == ("EU", original_id)
    assert copy.expiration is not None


@pytest.mark.parametrize(("step", "copies"), [("MessageProducer.send", 1), ("Message.acknowledge", 2)])
def test_order_is_handled_once_after_a_bridge_failure(jms: Jms, source: MessageProducer, step: str, copies: int) -> None:
    worker = Worker(history="memory:")

    @worker.trigger("orders")
    def invoice(order: Message, delivery: Delivery) -> None:
        delivery.send("invoices", order.body)

    jms.run(worker)
    source.send({"id": 17})
    with patch(f"jmsclient.{step}", side_effect=SendError("lost")), pytest.raises(SendError):
        bridge(SOURCE, jms.url, "orders", idle_timeout=0)
    bridge(SOURCE, jms.url, "orders", idle_timeout=0)
    assert len(jms.sent("orders")) == copies
    assert len(jms.sent("invoices")) == 1
