"""Conformance checks for settlement outcomes and delivery counts."""

from __future__ import annotations

from jmsclient.testing.conformance.check import allowed_counts, check, optional_feature, require, send_and_receive
from jmsclient.testing.conformance.check_context import CheckContext
from jmsclient.transport.contract import ACCEPT, EXPIRE, RELEASE, RETRY, Arrival, Outcome, Receiver, Verb


@check("IF-11")
def the_first_delivery_count_is_one(context: CheckContext) -> None:
    _, arrivals = send_and_receive(context, "a")
    assert arrivals[0].delivery_count in allowed_counts(context, 0)
    assert arrivals[0].count_derived == (context.capabilities.delivery_count == "derived")


@check("T12")
def accept_removes(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "a", "b", "c")
    context.hand_over(arrivals)
    receiver.settle(arrivals[1:2], ACCEPT)
    assert arrivals[1].settled
    receiver.settle([arrivals[0], arrivals[2]], ACCEPT)
    context.session.flush(context.deadline)
    context.session.close(context.deadline)
    assert context.consume_remaining().bodies == []


@check("RA-14")
def release_gives_back_with_the_count_unchanged(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "a", "b")
    for _ in range(3):
        receiver.settle(arrivals, RELEASE)
        context.session.flush(context.deadline)
        receiver, arrivals = context.receive(2)
    assert sorted(str(arrival.content.body()) for arrival in arrivals) == ["a", "b"]
    if context.capabilities.release_without_count:
        assert [arrival.delivery_count for arrival in arrivals] == allowed_counts(context, 0)[:1] * 2


@check("T13")
def a_released_message_returns_to_its_place(context: CheckContext) -> None:
    context.send("a", "b", "c", "d")
    receiver, arrivals = context.receive(2)
    receiver.settle(arrivals, RELEASE)
    context.session.flush(context.deadline)
    assert context.consume_remaining().bodies == ["a", "b", "c", "d"]


@check("IF-11")
def retry_raises_the_count(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "a")
    for failures in (1, 2):
        context.hand_over(arrivals)
        receiver.settle(arrivals, RETRY)
        context.session.flush(context.deadline)
        receiver, arrivals = context.receive(1)
        assert arrivals[0].delivery_count in allowed_counts(context, failures)
    receiver.settle(arrivals, RELEASE)
    context.session.flush(context.deadline)
    assert context.receive(1)[1][0].delivery_count >= min(allowed_counts(context, 2)), "a release erased earlier failures"


@check("RA-14")
def settling_twice_is_settling_once(context: CheckContext) -> None:
    receiver, arrivals = send_and_receive(context, "a", "b")
    receiver.settle(arrivals[:1], ACCEPT)
    receiver.settle(arrivals[:1], RETRY)
    receiver.settle(arrivals, RELEASE)
    receiver.settle(arrivals, RELEASE)
    receiver.settle(arrivals, ACCEPT)
    context.session.flush(context.deadline)
    remaining = context.consume_remaining()
    assert remaining.bodies == ["b"]
    if context.capabilities.release_without_count:
        assert remaining.counts[0] in allowed_counts(context, 0)


@check("IF-17")
def settle_from_inside_delivered(context: CheckContext) -> None:
    receivers: list[Receiver] = []
    receiver, sink = context.open_receiver(on_batch=lambda batch: receivers[0].settle(batch, ACCEPT))
    receivers.append(receiver)
    context.send("a", "b", "c")
    receiver.request(10)
    context.wait_for_arrivals(sink, 3)
    receiver.close(context.deadline)
    context.session.flush(context.deadline)
    assert context.consume_remaining().bodies == []
    assert sink.bodies == ["a", "b", "c"]


@check("RA-3")
def taken_messages_are_gone_whatever_happens(context: CheckContext) -> None:
    receivers: list[Receiver] = []
    receiver, sink = context.open_receiver(on_batch=lambda batch: receivers[0].settle(batch, ACCEPT))
    receivers.append(receiver)
    context.send("a", "b", persistent=False)
    receiver.request(2)
    taken = context.wait_for_arrivals(sink, 2)
    context.session.flush(context.deadline)
    context.session.close(context.deadline)
    assert all(arrival.settled and not arrival.persistent for arrival in taken)
    assert context.consume_remaining().bodies == []


@check("RA-3")
def read_ahead_leaves_persistent_messages_unsettled(context: CheckContext) -> None:
    require(context.capabilities.take_on_arrival, "take_on_arrival")
    context.send("a")
    assert not context.receive(1, read_ahead=True)[1][0].settled
    context.session.close(context.deadline)
    assert context.consume_remaining().bodies == ["a"]


@check("IF-25")
def pre_settled_deliveries_are_settled_or_refused(context: CheckContext) -> None:
    with optional_feature():
        receiver, sink = context.open_receiver(pre_settled=True)
    context.send("a", "b", persistent=False)
    receiver.request(2)
    arrivals = context.wait_for_arrivals(sink, 2)
    assert all(arrival.settled for arrival in arrivals)
    receiver.settle(arrivals, RELEASE)
    receiver.close(context.deadline)
    assert context.consume_remaining().bodies == []


@check("IF-25")
def what_is_all_taken_is_not_lost_by_an_orderly_end(context: CheckContext) -> None:
    """Check that closing a `takes_all` receiver loses nothing: messages that did not arrive are still on the queue.

    This must hold whether the backend pre-settles messages or settles each message on arrival.
    """
    receivers: list[Receiver] = []

    def take(batch: list[Arrival]) -> None:
        receivers[0].settle([arrival for arrival in batch if not arrival.settled], ACCEPT)

    receiver, sink = context.open_receiver(takes_all=True, on_batch=take)
    receivers.append(receiver)
    sent = [f"{number:02}" for number in range(60)]
    context.send(*sent, persistent=False)
    receiver.request(10)
    context.wait_for_arrivals(sink, 10)
    receiver.request(30)
    if context.capabilities.drain != "no":
        receiver.drain(context.deadline)
    receiver.close(context.deadline)
    context.session.flush(context.deadline)
    context.session.close(context.deadline)
    assert all(arrival.settled for arrival in sink.arrivals)
    assert sorted(map(str, [*sink.bodies, *context.consume_remaining().bodies])) == sent


@check("IF-19")
def what_is_called_expired_does_not_come_again(context: CheckContext) -> None:
    """Check that a message settled as expired is not redelivered, even if it has not expired by the provider's clock.

    Otherwise it would pass back and forth between the provider and the client.
    """
    context.send("over", "b")
    receiver, sink = context.open_receiver()
    receiver.request(1)
    receiver.settle(context.wait_for_arrivals(sink, 1), EXPIRE)
    context.session.flush(context.deadline)
    receiver.request(1)
    context.wait_for_arrivals(sink, 2)
    if context.capabilities.drain != "no":
        receiver.request(5)
        receiver.drain(context.deadline)
    assert sink.bodies == ["over", "b"]


def redeliver_with_delay(context: CheckContext, delayed: Outcome) -> list[int]:
    """Requeue two messages, the first with a delay if the backend declares `delayed_release`. Return their next delivery counts."""
    receiver, arrivals = send_and_receive(context, "late", "soon")
    context.hand_over(arrivals if delayed.verb is Verb.RETRY else [])
    start = context.clock.monotonic()
    if context.capabilities.delayed_release:
        receiver.settle(arrivals[:1], delayed)
    receiver.settle(arrivals, Outcome(verb=delayed.verb))
    context.session.flush(context.deadline)
    _, arrivals = context.receive(2)
    if context.capabilities.delayed_release:
        assert context.clock.monotonic() - start >= max(delayed.delay, delayed.back_off) - 0.002
        assert [arrival.content.body() for arrival in arrivals] == ["soon", "late"]
    return [arrival.delivery_count for arrival in arrivals]


@check("TR-67")
def a_delayed_release_comes_back_later_and_not_before(context: CheckContext) -> None:
    counts = redeliver_with_delay(context, Outcome(verb=Verb.RELEASE, delay=0.15))
    if context.capabilities.release_without_count:
        assert all(count in allowed_counts(context, 0) for count in counts)


@check("IF-12")
def what_failed_waits_at_least_so_long(context: CheckContext) -> None:
    counts = redeliver_with_delay(context, Outcome(verb=Verb.RETRY, back_off=0.15))
    assert all(count in allowed_counts(context, 1) for count in counts)


@check("TR-45")
def a_dead_letter_does_what_reject_says(context: CheckContext) -> None:
    """Check that a rejected message is requeued, discarded or dead-lettered, as the capability `reject` declares."""
    receiver, arrivals = send_and_receive(context, "dead", "alive")
    context.hand_over(arrivals[:1])
    receiver.settle(arrivals[:1], Outcome(verb=Verb.DEAD_LETTER, reason="unreadable", properties={"why": "test"}))
    receiver.settle(arrivals[1:], RELEASE)
    context.session.flush(context.deadline)
    context.session.close(context.deadline)
    reject = context.capabilities.reject
    if reject in ("requeue", "until_limit"):
        remaining = context.consume_remaining()
        assert sorted(remaining.bodies) == ["alive", "dead"]
        assert remaining.counts[remaining.bodies.index("dead")] in allowed_counts(context, 1)
        return
    assert context.consume_remaining().bodies == ["alive"]
    error_destination = context.harness.error_destination(context.queue)
    if reject == "dead_letter" and error_destination is not None:
        assert "dead" in context.consume_remaining(error_destination).bodies
