"""Conformance checks for closing, sending and connection loss."""

from __future__ import annotations

import threading

import pytest

from jmsclient.errors import ConnectionLostError, IllegalStateError, UnsupportedFeatureError
from jmsclient.testing.conformance.check import (
    allowed_counts,
    allowed_unseen_counts,
    assert_only_seen_is_counted,
    check,
    optional_feature,
    require,
    send_and_receive,
)
from jmsclient.testing.conformance.check_context import CheckContext
from jmsclient.transport.contract import ACCEPT, RETRY, Receiver


@check("IF-9")
def close_of_a_receiver_returns_what_is_unsettled(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "seen", "unseen", "accepted")
    context.hand_over(arrivals[:1])
    receiver.settle(arrivals[2:], ACCEPT)
    receiver.close(context.deadline)
    if context.capabilities.close_returns_unsettled == "at_close":
        assert_only_seen_is_counted(context)
        return
    receiver.settle(arrivals[:1], ACCEPT)
    context.session.flush(context.deadline)
    context.session.close(context.deadline)
    remaining = context.consume_remaining()
    assert remaining.bodies == ["unseen"]
    assert remaining.counts[0] in allowed_unseen_counts(context)


@check("IF-9")
def close_of_a_session_counts_what_was_seen_and_nothing_else(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "seen", "unseen", "accepted")
    context.hand_over([arrivals[0], arrivals[2]])
    receiver.settle(arrivals[2:], ACCEPT)
    context.session.flush(context.deadline)
    context.session.close(context.deadline)
    assert_only_seen_is_counted(context)


@check("IF-9")
def closing_leaves_other_receivers_alone(context: CheckContext) -> None:
    receiver, _ = send_and_receive(context, "held")
    other = context.open_session()
    context.open_receiver(session=other)[0].close(context.deadline)
    other.close(context.deadline)
    assert context.consume_remaining().bodies == [], "a close requeued another session's message"
    context.send("next")
    receiver.request(1)
    context.wait_for_arrivals(context.sinks[0], 2)


@check("IF-5")
def nothing_is_delivered_after_close(context: CheckContext) -> None:
    receiver, sink = context.open_receiver()
    receiver.request(50)
    context.send("1")
    context.wait_for_arrivals(sink, 1)
    receiver.settle(sink.arrivals, ACCEPT)
    receiver.close(context.deadline)
    receiver.request(5)
    context.send("2", "3")
    assert context.consume_remaining().bodies == ["2", "3"]
    assert sink.bodies == ["1"]
    assert sink.closings == []


@check("IF-5")
def close_while_messages_stream_in_loses_none(context: CheckContext) -> None:
    receiver, sink = context.open_receiver()
    session = context.open_session(context.connect())
    bodies = [str(number) for number in range(100)]
    sender = threading.Thread(target=lambda: [context.send(body, session=session) for body in bodies])
    receiver.request(1000)
    sender.start()
    context.wait_for_arrivals(sink, 10)
    receiver.close(context.deadline)
    seen = len(sink.arrivals)
    sender.join(context.harness.wait_timeout)
    context.session.close(context.deadline)
    assert len(sink.arrivals) == seen
    assert sorted(context.consume_remaining().bodies, key=int) == bodies


@check("RA-24")
def close_from_inside_delivered_does_not_hang(context: CheckContext) -> None:
    receivers: list[Receiver] = []
    receiver, sink = context.open_receiver(on_batch=lambda batch: receivers[0].close(context.deadline))
    receivers.append(receiver)
    context.send("1", "2", "3")
    receiver.request(1)
    context.wait_for_arrivals(sink, 1)
    context.session.close(context.deadline)
    assert context.consume_remaining().bodies == ["1", "2", "3"]
    assert sink.bodies == ["1"]


@check("IF-27")
def closing_twice_is_silent(context: CheckContext) -> None:
    receiver, sink = context.open_receiver()
    sender = context.session.open_sender(context.queue, context.deadline)
    for resource in (receiver, sender, context.session, context.transport):
        resource.close(context.deadline)
        resource.close(context.deadline)
    receiver.close(context.deadline)
    sender.close(context.deadline)
    context.session.close(context.deadline)
    assert sink.closings == []
    assert context.listener.losses == []


@check("IF-9")
def close_of_a_transport_closes_its_sessions(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "seen", "unseen", "accepted")
    context.hand_over(arrivals[:1])
    receiver.settle(arrivals[2:], ACCEPT)
    context.transport.close(context.deadline)
    assert_only_seen_is_counted(context)
    receiver.settle(arrivals, ACCEPT)
    receiver.request(1)
    assert context.listener.losses == []
    with pytest.raises((ConnectionLostError, IllegalStateError)):
        context.transport.open_session(transacted=False, deadline=context.deadline)


@check("IF-30")
def sends_are_confirmed_in_order(context: CheckContext) -> None:
    receipts = context.send(*(str(number) for number in range(30)))
    assert len(receipts) == 30
    remaining = context.consume_remaining()
    assert remaining.bodies == [str(number) for number in range(30)]
    assert [receipt.message_id for receipt in receipts] == [arrival.content.message_id for arrival in remaining.arrivals]


@check("IF-30")
def sends_that_begin_before_others_end_keep_their_order(context: CheckContext) -> None:
    """Check that pipelined sends keep their order. A sender without pipelining must refuse `begin`."""
    sender = context.session.open_sender(context.queue, context.deadline)
    batches = [[context.content(f"{batch} {number}") for number in range(30)] for batch in range(3)]
    if not sender.most_ahead:
        with pytest.raises(UnsupportedFeatureError):
            sender.begin(batches[0])
    require(sender.most_ahead, "Sender.most_ahead")
    pending = [sender.begin(batch) for batch in batches]
    last = sender.send([context.content("last")], room_deadline=context.deadline, confirm_timeout=context.harness.wait_timeout)
    receipts = [send.finish(room_deadline=context.deadline, confirm_timeout=context.harness.wait_timeout) for send in pending]
    assert not any(send.failed for send in pending)
    remaining = context.consume_remaining()
    assert remaining.bodies == [*(f"{batch} {number}" for batch in range(3) for number in range(30)), "last"]
    ids = [receipt.message_id for group in (*receipts, last) for receipt in group]
    assert ids == [arrival.content.message_id for arrival in remaining.arrivals]
    assert ids[:-1] == [message_id for send in pending for message_id in send.ids]


@check("IF-10")
def a_lost_link_is_told_once_and_its_messages_come_back(context: CheckContext) -> None:
    """Check that a lost connection is reported to the listener once, and that its unsettled messages are requeued."""
    receiver, arrivals = send_and_receive(context, "seen", "unseen", "flushed")
    context.hand_over(arrivals[:1])
    receiver.settle(arrivals[2:], ACCEPT)
    context.session.flush(context.deadline)
    context.lose_link()
    remaining = context.consume_remaining(requeued=2)
    counts = dict(zip(remaining.bodies, remaining.counts, strict=True))
    assert counts.keys() == {"seen", "unseen"}
    if context.capabilities.count_after_loss != "unspecified":
        assert counts["seen"] in allowed_counts(context, 1 if context.capabilities.count_after_loss == "raised" else 0)
    if context.capabilities.records_hand_over:
        assert counts["unseen"] in allowed_unseen_counts(context)
    receiver.close(context.deadline)
    context.transport.close(context.deadline)
    assert len(context.listener.losses) == 1


@check("IF-10")
def an_idle_connection_reports_its_loss(context: CheckContext) -> None:
    context.lose_link()


@check("IF-10")
def a_lost_link_is_dead_for_good(context: CheckContext) -> None:
    """Check that a transport does not recover from a lost connection, and that its calls raise ConnectionLostError."""
    receiver, _ = context.open_receiver()
    sender = context.session.open_sender(context.queue, context.deadline)
    context.lose_link()
    with pytest.raises(ConnectionLostError):
        sender.send([context.content("a")], room_deadline=context.deadline, confirm_timeout=context.harness.wait_timeout)
    with pytest.raises(ConnectionLostError):
        context.transport.open_session(transacted=False, deadline=context.deadline)
    with pytest.raises(ConnectionLostError):
        context.open_receiver()
    if context.capabilities.drain != "no":
        with pytest.raises(ConnectionLostError):
            receiver.drain(context.deadline)
    assert context.consume_remaining().bodies == []


@check("IF-10")
def settling_on_a_dead_receiver_does_nothing(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "a", "b")
    context.lose_link()
    receiver.settle(arrivals[:1], ACCEPT)
    receiver.settle(arrivals, RETRY)
    receiver.handing_over(arrivals)
    receiver.request(5)
    remaining = context.consume_remaining(requeued=2)
    assert sorted(remaining.bodies) == ["a", "b"]
    assert len(context.sinks[0].arrivals) == 2


@check("IF-27")
def an_unreachable_broker_raises_connection_lost(context: CheckContext) -> None:
    with optional_feature(NotImplementedError), pytest.raises(ConnectionLostError):
        context.harness.connect_unreachable(context.listener).close(context.deadline)
