"""Conformance checks for the fields of a send and of an arrival, and for the headers that a broker acts on."""

from __future__ import annotations

from contextlib import suppress
from copy import copy

import pytest

from jmsclient.errors import MessageFormatError, UnsupportedFeatureError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing.conformance.check import check, optional_feature, require
from jmsclient.testing.conformance.check_context import CheckContext
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Arrival

_JAVA_STRING = b"\xac\xed\x00\x05t\x00\x01a"
_CLOCK_TOLERANCE = 30.0
"""The seconds by which a time may differ, because a provider may stamp a message itself."""


def assert_fields(context: CheckContext, arrival: Arrival, sent: PlainContent) -> None:
    """Assert that an arrival describes this text message."""
    content = arrival.content
    assert (content.kind, content.body()) == (sent.kind, sent.body())
    assert {name: content.properties().get(name) for name in sent.properties()} == sent.properties()
    for name in ("destination", "priority", "correlation_id", "reply_to", "type"):
        assert content.header(name) == sent.header(name), name
    for name in ("timestamp", "expiration"):
        assert content.header(name) == pytest.approx(sent.header(name), abs=_CLOCK_TOLERANCE), f"{name} is in Unix seconds"
    assert arrival.expires_at == pytest.approx(sent.expiration, abs=_CLOCK_TOLERANCE), "expires_at is in Unix seconds"
    assert (content.header("delivery_time") or 0) < context.clock.wall() + _CLOCK_TOLERANCE
    assert arrival.persistent == bool(content.header("persistent")) == sent.persistent
    assert len(str(sent.body())) <= arrival.size <= 2 * sent.size + 4096, "size is in bytes"
    if arrival.locked_until is not None:
        assert 0 < arrival.locked_until - context.clock.monotonic() < 7 * 86400, "locked_until is in monotonic seconds"
    assert not arrival.handed_over


@check("JMS-3.4")
def every_field_survives_browsing_and_redelivery(context: CheckContext) -> None:
    properties = {"text": "größe", "empty": "", "no": False, "zero": 0, "large": 2**62 + 1}
    now = context.clock.wall()
    contents = [
        context.content("x" * 20_000, priority=9, expiration=now + 3600, properties=properties),
        context.content(" b\r\n", correlation_id="c-1", reply_to="queue:///answers", type="t"),
        context.content("c", priority=0, expiration=now + 600, persistent=False),
    ]
    sent = dict(zip((receipt.message_id for receipt in context.send(*map(copy, contents))), contents, strict=True))
    for outcome in (None, RELEASE, RETRY, ACCEPT) if context.capabilities.browse else (RELEASE, RETRY, ACCEPT):
        receiver, arrivals = context.receive(3, kind="browse" if outcome is None else "queue")
        assert {arrival.content.message_id for arrival in arrivals} == sent.keys()
        for arrival in arrivals:
            assert_fields(context, arrival, sent[str(arrival.content.message_id)])
            assert arrival.receiver is receiver.present
            assert arrival.settled == (outcome is None)
        if outcome is not None:
            assert {arrival.count_derived for arrival in arrivals} == {context.capabilities.delivery_count == "derived"}
            receiver.settle(arrivals, outcome)
            context.session.flush(context.deadline)
            assert all(arrival.settled for arrival in arrivals)


@check("JMS-3.11")
def empty_large_and_serialized_bodies_arrive_unchanged(context: CheckContext) -> None:
    sent = [(MessageKind.MESSAGE, None), (MessageKind.BYTES, b""), (MessageKind.BYTES, bytes(range(256)) * 600)]
    context.send(*(context.content(body, kind=kind) for kind, body in sent))
    with suppress(UnsupportedFeatureError, MessageFormatError):  # a backend may refuse serialized objects
        context.send(context.content(_JAVA_STRING, kind=MessageKind.OBJECT))
        sent.append((MessageKind.OBJECT, _JAVA_STRING))
    _, arrivals = context.receive(len(sent))
    assert [(arrival.content.kind, arrival.content.body()) for arrival in arrivals] == sent
    assert arrivals[2].size >= 256 * 600


@check("JMS-3.4")
def content_headers_arrive_or_are_refused(context: CheckContext) -> None:
    content = context.content(b"\x00", kind=MessageKind.BYTES)
    content.set_content_headers("image/png", "br")
    with optional_feature():
        context.send(content)
    details = context.receive(1)[1][0].content.wire_details()
    assert details is not None
    assert (details.content_type, details.content_encoding) == ("image/png", "br")


@check("IF-19")
def a_malformed_body_raises_only_when_it_is_read(context: CheckContext) -> None:
    with optional_feature(NotImplementedError):
        context.harness.send_malformed(context.queue)
    context.send("next")
    receiver, arrivals = context.receive(2)
    arrivals[0].content.properties()
    with pytest.raises(MessageFormatError):
        arrivals[0].content.body()
    assert arrivals[1].content.body() == "next"
    receiver.settle(arrivals, ACCEPT)


@check("JMS-3.4.1")
def a_send_reaches_only_its_own_queue(context: CheckContext) -> None:
    """Check that the sender decides the queue. The header of a copy, such as a dead letter, may name another."""
    other = context.harness.queue()
    require(other != context.queue, "a second queue")
    context.send("here")
    context.send(context.content("there"), queue=other)
    assert context.consume_remaining(other).bodies == ["there"]
    assert context.consume_remaining().bodies == ["here"]


@check("IF-30")
def a_copy_with_the_same_id_is_stored_too(context: CheckContext) -> None:
    content = context.content("a")
    context.send(copy(content))
    context.send(content)
    assert context.consume_remaining().bodies == ["a", "a"]


@check("JMS-3.4.10")
def higher_priorities_arrive_first(context: CheckContext) -> None:
    require(context.capabilities.priorities, "priorities")
    context.send(*(context.content(body, priority=int(body[0])) for body in ("0", "4a", "7", "9a", "4b", "9b")))
    assert [arrival.content.body() for arrival in context.receive(6)[1]] == ["9a", "9b", "7", "4a", "4b", "0"]


@check("JMS-7.9")
def a_delayed_message_waits_for_its_delivery_time(context: CheckContext) -> None:
    require(context.capabilities.delayed_delivery, "delayed_delivery")
    receiver, sink = context.open_receiver()
    receiver.request(3)
    due = context.clock.wall() + 0.3
    context.send(context.content("in an hour", delivery_time=due + 3600), "now", context.content("soon", delivery_time=due))
    arrivals = context.wait_for_arrivals(sink, 2)
    assert context.clock.wall() >= due - 0.1
    assert sorted(sink.bodies) == ["now", "soon"]
    reported = arrivals[sink.bodies.index("soon")].content.header("delivery_time")
    if reported is not None or not context.capabilities.assigns_message_ids:  # a provider that sets the headers may omit it
        assert reported == pytest.approx(due, abs=_CLOCK_TOLERANCE)
