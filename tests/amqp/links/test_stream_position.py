"""Tests the stored form of a stream position, and the checksums that recognize a stream's messages."""

import json
from types import SimpleNamespace
from zlib import crc32

import pytest

from jmsclient_amqp.codec.checksums import bare_message, may_have_checksum
from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.codec.header import DEFAULT_HEADER
from jmsclient_amqp.codec.sections import scan
from jmsclient_amqp.links.stream_position import LastMessage, StreamPosition
from jmsclient_amqp.primitives import binary, described, encode_map, symbol, text
from jmsclient_amqp.products.profiles import RABBITMQ_4

EARLIER_RELEASE = '{"start": "first", "opened_at": 1.5, "last": [9, 77], "unfinished": [[4, 5], [8, 8]]}'


def deliver(position, offset, *, handed_over=False):
    arrival = SimpleNamespace(handed_over=handed_over)
    position.deliver(offset, arrival)
    return arrival


def message(names, body=b"17"):
    annotations = encode_map([part for name in names for part in (symbol(f"x-{name}"), text(name))])
    raw = described(0x72, annotations) + described(0x75, binary(body))
    return AmqpContent(raw, scan(raw), DEFAULT_HEADER, RABBITMQ_4, False, None)


def test_position_of_an_earlier_release_opens_and_keeps_its_fields():
    position = StreamPosition.from_text(EARLIER_RELEASE)
    assert (position.first_needed, position.last) == (4, LastMessage(9, 77, None))
    assert [offset for offset in range(11) if not position.is_finished(offset)] == [4, 5, 8, 10]
    assert deliver(position, 4, handed_over=True).delivery_count == 1
    assert json.loads(position.to_text()).items() >= json.loads(EARLIER_RELEASE).items()


@pytest.mark.rule("TR-58")
def test_stored_position_counts_only_messages_that_were_handed_over_and_not_released():
    position = StreamPosition("first", 0.0)
    deliver(position, 0, handed_over=True)
    deliver(position, 1)
    position.give_back(2, deliver(position, 2, handed_over=True), counts=True)
    position.give_back(3, deliver(position, 3, handed_over=True), counts=False)
    position.advance(LastMessage(3, 1, 2))
    restored = StreamPosition.from_text(position.to_text())
    assert [deliver(restored, offset).delivery_count for offset in range(4)] == [2, 1, 2, 1]
    assert restored.last == LastMessage(3, 1, 2)


@pytest.mark.parametrize("order", ["abcd", "dcba", "cadb"])
def test_checksums_ignore_the_order_of_annotations(order):
    assert bare_message(message(order)) == bare_message(message("abcd")) != bare_message(message(order, b"18"))
    assert may_have_checksum(message(order), crc32(message("abcd").encoded()))
    assert not may_have_checksum(message(order, b"18"), crc32(message("abcd").encoded()))
