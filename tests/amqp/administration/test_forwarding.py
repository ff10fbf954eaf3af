"""Tests a move's result, and that a forwarded message has its sender's bytes, without the annotations that the broker added."""

from __future__ import annotations

import pytest

from jmsclient import connect
from jmsclient.message import MessageKind, PlainContent
from jmsclient_amqp.administration.forwarder import encode_forwarded
from jmsclient_amqp.codec.encoding import encode
from jmsclient_amqp.codec.sections import ANNOTATIONS, HEADER, scan
from jmsclient_amqp.primitives import described, encode_list, encode_map, symbol, text, uint
from jmsclient_amqp.products.addresses import AddressFormat
from tests.support.amqp.peer import FLOW, flow, record_credit
from tests.support.amqp.rabbitmq_peer import RabbitMQPeer

SENT = encode(
    PlainContent(
        kind=MessageKind.TEXT,
        body="tea",
        message_id="ID:1",
        persistent=True,
        priority=7,
        timestamp=1.0,
        expiration=3.0,
        properties={"n": 1},
    ),
    "q",
    AddressFormat(),
)
PROPERTIES_OFFSET = scan(SENT).properties - 3
JMS_ANNOTATIONS = [symbol("x-opt-jms-msg-type"), b"\x51\x05", symbol("x-opt-jms-dest"), b"\x51\x00"]


@pytest.mark.parametrize(
    "notes",
    [
        pytest.param([], id="none"),
        pytest.param(
            [symbol("x-exchange"), text(""), symbol("x-opt-deaths"), encode_list([encode_map([text("queue"), text("q")])])],
            id="few",
        ),
        pytest.param([symbol("x-last-death-reason"), text("r" * 300), symbol("x-routing-key"), text("k")], id="a wide map"),
    ],
)
def test_forwarding_strips_broker_annotations(notes: list[bytes]) -> None:
    header = described(HEADER, encode_list([b"\x41", b"\x50\x07", uint(2000), b"\x42", uint(4)]))  # delivered four times
    received = header + described(ANNOTATIONS, encode_map([*notes, *JMS_ANNOTATIONS])) + SENT[PROPERTIES_OFFSET:]
    assert encode_forwarded(received) == SENT


def test_forwarding_adds_default_header_if_missing() -> None:
    bare = SENT[PROPERTIES_OFFSET:]
    assert encode_forwarded(bare).endswith(bare)
    assert encode_forwarded(bare)[: -len(bare)] == described(HEADER, encode_list([b"\x42"]))


@pytest.mark.parametrize("version", ["4.2.5", "4.3.6"])
@pytest.mark.parametrize("room", [0, 1, 2])
def test_move_to_a_full_queue_reports_the_moved_and_the_refused_messages(monkeypatch, version, room):
    monkeypatch.setattr("jmsclient_amqp.administration.forwarder.PAGE_SIZE", 2)

    def fill_credit(conversation, frame):
        link = record_credit(conversation, frame)
        while link is not None and link is broker.consumer and link.credit > 0:
            broker.deliver()
        flow(conversation, frame)

    with RabbitMQPeer(version, depth=4, room=room) as broker, connect(broker.url) as connection:
        broker.on[FLOW] = fill_credit
        result = connection.administration.move("orders", "full")
    assert len(result.done) == room
    assert len([message_id for message_id, _ in result.refused if message_id]) == 2 - room % 2  # the rest of the page
    assert all(reason.startswith("stayed") for _, reason in result.refused)
