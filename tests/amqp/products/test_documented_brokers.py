"""Tests brokers that cannot run in a test, using a scripted peer that follows their documentation (IF-11, IF-26)."""

from __future__ import annotations

from typing import Any

import pytest

import jmsclient
from jmsclient_amqp.primitives import described, encode_list, text
from tests.support.amqp.peer import ATTACH, TRUE, Conversation, Frame, Peer, answer, uint
from tests.support.waiting import TIMEOUT

ROWS: list[tuple[str, str, int]] = [
    ("ibm-mq", "orders", -1),
    ("universal-messaging", "orders", -1),
    ("service-bus", "orders", 4),
    ("solace", "queue://orders", 4),
]
"""The provider, its address for the queue, and the delivery count that results from a header count of 3."""


@pytest.mark.parametrize(("provider", "address", "count"), ROWS, ids=[row[0] for row in ROWS])
@pytest.mark.slow_except(1)
def test_queue_address_and_delivery_count_follow_product_profile(peer: Peer, provider: str, address: str, count: int) -> None:
    """Without the capability `queue`, IBM MQ treats the address as a topic."""
    sources: list[Any] = []

    def attach(conversation: Conversation, frame: Frame) -> None:
        if frame[2]:
            sources.append(frame[5].value)
        answer(conversation, frame)

    peer.on[ATTACH] = attach
    peer.product = "says nothing of itself"
    peer.parameters = f"?provider={provider}"
    with jmsclient.connect(peer.url) as connection:
        consumer = connection.create_session().create_consumer("queue:///orders", prefetch=10)
        header = described(0x70, encode_list([TRUE, b"\x40", b"\x40", b"\x40", uint(3)]))
        consumer._core.intake.request_window()  # as `receive` would
        peer.last.transfer(peer.last.receiving_link(), header + described(0x77, text("a")))
        message = consumer.receive(TIMEOUT)
    assert message is not None
    assert (message.text, message.delivery_count) == ("a", count)
    assert sources[0][0] == address
    assert [str(capability) for capability in sources[0][10]] == ["queue"]
