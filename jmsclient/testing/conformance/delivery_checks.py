"""Conformance checks for demand, delivery and drain."""

from __future__ import annotations

import threading
from contextlib import suppress

import pytest

from jmsclient.errors import RequestTimeoutError, UnsupportedFeatureError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.conversion import Byte, Float, Int, Short
from jmsclient.testing.conformance.check import allowed_counts, check, require
from jmsclient.testing.conformance.check_context import CheckContext
from jmsclient.transport.contract import Arrival, Receiver


@check("IF-16")
def nothing_arrives_before_it_is_requested(context: CheckContext) -> None:
    _, idle_sink = context.open_receiver()
    context.send("a", "b")
    assert context.consume_remaining().bodies == ["a", "b"]
    assert idle_sink.arrivals == []


@check("IF-17")
def demands_add_up_and_are_never_exceeded(context: CheckContext) -> None:
    receiver, sink = context.open_receiver()
    context.send("1", "2", "3", "4", "5", "6")
    receiver.request(1)
    receiver.request(2)
    context.wait_for_arrivals(sink, 3)
    assert context.consume_remaining().bodies == ["4", "5", "6"]
    assert sink.bodies == ["1", "2", "3"]


@check("IF-17")
def demand_waits_for_messages_that_come_later(context: CheckContext) -> None:
    receiver, sink = context.open_receiver()
    receiver.request(2)
    context.send("1")
    context.send("2", "3")
    context.wait_for_arrivals(sink, 2)
    assert context.consume_remaining().bodies == ["3"]
    assert sink.bodies == ["1", "2"]


@check("RA-6")
def order_within_a_receiver_is_the_order_sent(context: CheckContext) -> None:
    bodies = [str(number) for number in range(60)]
    keeps_mixed_order = context.capabilities.order_of_mixed_persistence
    receiver, sink = context.open_receiver()
    receiver.request(7)
    for start in range(0, 60, 6):
        context.send(*bodies[start : start + 6], persistent=[not keeps_mixed_order or number % 3 != 1 for number in range(6)])
        receiver.request(5)
    receiver.request(3)
    context.wait_for_arrivals(sink, 60)
    assert sink.bodies == bodies
    if keeps_mixed_order:
        assert [arrival.persistent for arrival in sink.arrivals] == [number % 6 % 3 != 1 for number in range(60)]


@check("IF-7")
def two_receivers_never_get_the_same_message(context: CheckContext) -> None:
    first, first_sink = context.open_receiver()
    second, second_sink = context.open_receiver(session=context.open_session(context.connect()))
    bodies = [str(number) for number in range(40)]
    first.request(20)
    context.send(*bodies[:30])
    second.request(20)
    context.send(*bodies[30:])
    context.wait_for_arrivals(first_sink, 20)
    context.wait_for_arrivals(second_sink, 20)
    assert sorted(first_sink.bodies + second_sink.bodies, key=int) == bodies


@check("JMS-3.5.9")
def a_group_goes_to_one_session_at_a_time(context: CheckContext) -> None:
    name = context.capabilities.order_property
    require(name and context.capabilities.drain != "no", "order_property and drain")
    context.send(*(context.content(group, properties={name: group}) for group in "aa"))
    context.receive(1)
    receiver, sink = context.open_receiver(session=context.open_session())
    receiver.request(1)
    receiver.drain(context.deadline)
    assert sink.bodies == []


@check("IF-17")
def request_from_inside_delivered(context: CheckContext) -> None:
    receivers: list[Receiver] = []
    receiver, sink = context.open_receiver(on_batch=lambda batch: receivers[0].request(len(batch)))
    receivers.append(receiver)
    bodies = [str(number) for number in range(50)]
    context.send(*bodies[:25])
    receiver.request(1)
    context.send(*bodies[25:])
    context.wait_for_arrivals(sink, 50)
    assert sink.bodies == bodies


@check("RA-9")
def what_is_refused_comes_again_in_order(context: CheckContext) -> None:
    """Check that refused messages are redelivered only after a new request, in order and with unchanged delivery counts."""
    receivers: list[Receiver] = []
    refusals: list[int | None] = []

    def refuse_surplus(batch: list[Arrival]) -> None:
        if not refusals and len(sink.arrivals) > 3:
            surplus = sink.arrivals[3:]
            refusals.append(receivers[0].refuse(surplus))
            if refusals[0] is not None:
                del sink.arrivals[3:]

    receiver, sink = context.open_receiver(on_batch=refuse_surplus)
    receivers.append(receiver)
    bodies = [f"{number:02}" for number in range(20)]
    context.send(*bodies)
    receiver.request(30)
    context.wait_for(lambda: refusals, "more than three messages arrived")
    if refusals[0] is not None:
        assert refusals[0] >= 10
        receiver.request(20)
    context.wait_for_arrivals(sink, 20)
    assert sink.bodies == bodies
    if context.capabilities.release_without_count:
        assert all(count in allowed_counts(context, 0) for count in sink.counts)


def _repr_with_types(value: object) -> str:
    """Return a representation that shows the types of numbers but ignores the order of a map, which JMS leaves undefined."""
    return repr(sorted(value.items()) if isinstance(value, dict) else value)


@check("JMS-3.4")
def a_message_arrives_as_it_was_sent(context: CheckContext) -> None:
    numbers = {"byte": Byte(-1), "short": Short(2), "int": Int(3), "long": 4, "float": Float(0.5), "double": 0.1}
    sent = [
        context.content("größe", correlation_id="c-1", reply_to="queue:///answers", type="t"),
        PlainContent(kind=MessageKind.BYTES, body=b"\x00\xff", message_id="ID:b", persistent=False),
        PlainContent(kind=MessageKind.MAP, body={**numbers, "b": "x", "c": None}, message_id="ID:m"),
        PlainContent(kind=MessageKind.STREAM, body=[*numbers.values()], message_id="ID:s"),
        PlainContent(kind=MessageKind.TEXT, body="", message_id="ID:t", properties={"uuid": "u", "yes": True, **numbers}),
        PlainContent(kind=MessageKind.TEXT, body='{"a":[1]}', message_id="ID:j", content_type="application/json"),
    ]
    sender = context.session.open_sender(context.queue, context.deadline)
    sender.check(sent)
    receipts = sender.send(sent, room_deadline=None, confirm_timeout=context.harness.wait_timeout)
    ids: list[str | None] = [receipt.message_id for receipt in receipts]
    assert context.capabilities.assigns_message_ids or ids == [content.message_id for content in sent]
    receiver, arrivals = context.receive(len(sent))
    if not context.capabilities.order_of_mixed_persistence:
        arrivals.sort(key=lambda arrival: ids.index(arrival.content.message_id))
    bodies = [arrival.content.body() for arrival in arrivals]
    assert list(map(_repr_with_types, bodies)) == [_repr_with_types(content.body()) for content in sent]
    assert [arrival.content.kind for arrival in arrivals] == [content.kind for content in sent]
    assert [arrival.content.message_id for arrival in arrivals] == ids
    assert [arrival.persistent for arrival in arrivals] == [True, False, True, True, True, True]
    assert [bool(arrival.content.header("persistent")) for arrival in arrivals] == [True, False, True, True, True, True]
    assert [arrival.content.header("content_type") for arrival in arrivals] == [None, None, None, None, None, "application/json"]
    assert _repr_with_types(dict(arrivals[4].content.properties())) == _repr_with_types(dict(sent[4].properties()))
    for name, value in (("correlation_id", "c-1"), ("reply_to", "queue:///answers"), ("type", "t")):
        assert arrivals[0].content.header(name) == value
        assert arrivals[4].content.header(name) is None
    assert all(arrival.receiver is receiver.present and not arrival.settled and not arrival.handed_over for arrival in arrivals)


@check("IF-18")
def drain_delivers_what_is_on_its_way_and_leaves_no_demand(context: CheckContext) -> None:
    receiver, sink = context.open_receiver()
    if context.capabilities.drain == "no":
        with pytest.raises(UnsupportedFeatureError):
            receiver.drain(context.deadline)
    require(context.capabilities.drain != "no", "drain")
    context.send("1", "2", "3")
    receiver.request(10)
    receiver.drain(context.deadline)
    seen = list(sink.bodies)
    if context.capabilities.drain == "yes":
        assert seen == ["1", "2", "3"], "drain must deliver the messages that wait at the broker before it returns"
    context.send("4", "5")
    assert context.consume_remaining().bodies == [*(body for body in ("1", "2", "3") if body not in seen), "4", "5"]
    assert sink.bodies == seen
    context.send("6", "7")
    receiver.request(1)
    context.wait_for_arrivals(sink, len(seen) + 1)
    receiver.drain(context.deadline)
    assert sink.bodies == [*seen, "6"]


@check("RA-9")
def what_is_withdrawn_brings_nothing(context: CheckContext) -> None:
    """Check that withdrawn demand delivers no messages. A backend that cannot withdraw demand returns 0 and keeps it."""
    receivers: list[Receiver] = []
    withdrawn: list[int] = []

    def withdraw_once(batch: list[Arrival]) -> None:
        if not withdrawn:
            withdrawn.append(receivers[0].withdraw())

    receiver, sink = context.open_receiver(on_batch=withdraw_once)
    receivers.append(receiver)
    context.send("a")
    receiver.request(5)
    context.wait_for_arrivals(sink, 1)
    context.wait_for(lambda: withdrawn, "withdraw never returned")
    assert 0 <= withdrawn[0] <= 4
    context.send("b", "c")
    if withdrawn[0] == 4:
        context.session.flush(context.deadline)
        context.receive(2)
        assert sink.bodies == ["a"]
        context.send("d")
        receiver.request(1)
        context.wait_for_arrivals(sink, 2)
        assert sink.bodies == ["a", "d"]
    else:
        context.wait_for_arrivals(sink, min(3, 5 - withdrawn[0]))


@check("IF-18")
def drain_of_an_empty_queue_returns(context: CheckContext) -> None:
    receiver, sink = context.open_receiver()
    require(context.capabilities.drain != "no", "drain")
    receiver.request(5)
    receiver.drain(context.deadline)
    receiver.drain(context.deadline)
    context.send("a")
    assert context.consume_remaining().bodies == ["a"]
    assert sink.arrivals == []


@check("IF-18")
def what_waits_respects_its_deadline(context: CheckContext) -> None:
    """Check that a drain times out at its deadline while the delivery thread is blocked."""
    delivery_started = threading.Event()
    resume_delivery = threading.Event()

    def block(batch: list[Arrival]) -> None:
        delivery_started.set()
        resume_delivery.wait(context.harness.wait_timeout)

    receiver, _ = context.open_receiver(on_batch=block)
    context.send("a")
    requester = threading.Thread(target=receiver.request, args=(1,))
    requester.start()
    try:
        assert delivery_started.wait(context.harness.wait_timeout), "the message never arrived"
        if context.capabilities.drain != "no":
            with suppress(RequestTimeoutError):
                receiver.drain(context.clock.deadline(0.05))
                pytest.fail("while Sink.delivered is running, drain must wait, and raise RequestTimeoutError at its deadline")
    finally:
        resume_delivery.set()
        requester.join(context.harness.wait_timeout)
    assert not requester.is_alive()
