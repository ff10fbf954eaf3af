"""Conformance checks for transactions, browsing, inquiries and temporary queues (IF-14, IF-28, RA-7).

A backend that does not declare a capability must refuse the calls that need it.
"""

from __future__ import annotations

import contextlib

import pytest

from jmsclient.errors import (
    ConnectionLostError,
    IllegalStateError,
    InvalidDestinationError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.testing.conformance.check import NotApplicableError, allowed_counts, check, optional_feature, require
from jmsclient.testing.conformance.check_context import CheckContext
from jmsclient.transport.contract import ACCEPT, RELEASE, Receiver, TransportSession


def open_transacted(context: CheckContext) -> TransportSession:
    """Open a transacted session. If the backend has no transactions, assert that it refuses, and end the check."""
    if context.capabilities.transactions:
        return context.transport.open_session(transacted=True, deadline=context.deadline)
    with pytest.raises(UnsupportedFeatureError):
        context.transport.open_session(transacted=True, deadline=context.deadline)
    raise NotApplicableError("needs transactions")


def receive_and_accept(context: CheckContext, session: TransportSession, number: int) -> Receiver:
    """Receive `number` messages, mark them as seen, and accept them in the transaction."""
    receiver, arrivals = context.receive(number, session=session)
    context.hand_over(arrivals)
    receiver.settle(arrivals, ACCEPT)
    assert all(arrival.settled for arrival in arrivals)
    return receiver


@check("T5")
def what_is_sent_is_there_after_the_commit(context: CheckContext) -> None:
    session = open_transacted(context)
    context.send("a", "b", session=session)
    context.send("before")
    session.commit(context.deadline)
    session.commit(context.deadline)  # there is nothing left to commit
    assert context.consume_remaining().bodies == ["before", "a", "b"]


@check("T6")
def what_is_sent_is_gone_after_the_rollback(context: CheckContext) -> None:
    session = open_transacted(context)
    context.send("a", session=session)
    session.rollback(redelivery_delay=0.0, deadline=context.deadline)
    context.send("b", session=session)
    session.commit(context.deadline)
    assert context.consume_remaining().bodies == ["b"]


@check("T12")
def what_is_accepted_is_gone_after_the_commit(context: CheckContext) -> None:
    session = open_transacted(context)
    context.send("a", "b", "c")
    receiver = receive_and_accept(context, session, 2)
    session.commit(context.deadline)
    session.rollback(redelivery_delay=0.0, deadline=context.deadline)  # rolls back the next transaction, which is empty
    receiver.close(context.deadline)
    session.close(context.deadline)
    assert context.consume_remaining().bodies == ["c"]


@check("T12")
def a_commit_never_consumes_an_unseen_message(context: CheckContext) -> None:
    """Check that a commit does not consume messages that the application has not seen.

    If a provider's commit always consumes every delivered message, the backend must roll back instead.
    """
    session = open_transacted(context)
    context.send("seen", "unseen")
    receiver, arrivals = context.receive(2, session=session)
    context.hand_over(arrivals[:1])
    receiver.settle(arrivals[:1], ACCEPT)
    must_roll_back = context.capabilities.commit_takes_delivered
    with pytest.raises(TransactionRolledBackError) if must_roll_back else contextlib.nullcontext():
        session.commit(context.deadline)
    receiver.close(context.deadline)
    session.close(context.deadline)
    assert sorted(map(str, context.consume_remaining().bodies)) == (["seen", "unseen"] if must_roll_back else ["unseen"])


@check("T14")
def what_is_accepted_comes_again_after_the_rollback_counted_and_first(context: CheckContext) -> None:
    session = open_transacted(context)
    context.send("a", "b", "c", "d")
    receiver, sink = context.open_receiver(session=session)
    receiver.request(4)
    arrivals = context.wait_for_arrivals(sink, 4)
    context.hand_over(arrivals[:2])
    receiver.settle(arrivals[:2], ACCEPT)
    receiver.settle(arrivals[2:], RELEASE)
    session.rollback(redelivery_delay=0.0, deadline=context.deadline)
    receiver.request(4)
    redelivered = context.wait_for_arrivals(sink, 8)[4:]
    assert [arrival.content.body() for arrival in redelivered] == ["a", "b", "c", "d"]
    assert all(arrival.delivery_count in allowed_counts(context, 1) for arrival in redelivered[:2])
    if context.capabilities.release_without_count:
        assert all(arrival.delivery_count in allowed_counts(context, 0) for arrival in redelivered[2:])
    receiver.settle(redelivered, ACCEPT)
    session.commit(context.deadline)
    assert context.consume_remaining().bodies == []


@check("IF-12")
def a_rollback_applies_its_redelivery_delay(context: CheckContext) -> None:
    require(context.capabilities.delayed_release, "delayed_release")
    session = open_transacted(context)
    context.send("a")
    receive_and_accept(context, session, 1)
    start = context.clock.monotonic()
    session.rollback(redelivery_delay=0.1, deadline=context.deadline)
    context.receive(1)
    assert context.clock.monotonic() - start >= 0.098


@check("IF-14")
def a_closed_session_rolls_back_at_once(context: CheckContext) -> None:
    session = open_transacted(context)
    context.send("a", "b")
    receive_and_accept(context, session, 1)
    context.send("sent", session=session)
    session.close(context.deadline)
    remaining = context.consume_remaining()
    assert sorted(remaining.bodies) == ["a", "b"]
    assert remaining.counts[remaining.bodies.index("a")] in allowed_counts(context, 1)


@check("IF-28")
def a_lost_link_rolls_back(context: CheckContext) -> None:
    session = open_transacted(context)
    context.send("a")
    receive_and_accept(context, session, 1)
    context.send("sent", session=session)
    context.lose_link()
    with pytest.raises((TransactionRolledBackError, ConnectionLostError)):
        session.commit(context.deadline)
    assert context.consume_remaining(requeued=1).bodies == ["a"]


@check("IF-28")
def a_session_that_is_not_transacted_refuses(context: CheckContext) -> None:
    error = IllegalStateError if context.capabilities.transactions else (IllegalStateError, UnsupportedFeatureError)
    with pytest.raises(error):
        context.session.commit(context.deadline)
    with pytest.raises(error):
        context.session.rollback(redelivery_delay=0.0, deadline=context.deadline)


# -- browsing and inquiries --------------------------------------------------------------------------------------------


@check("RA-7")
def a_browser_shows_all_in_order_and_changes_nothing(context: CheckContext) -> None:
    require(context.capabilities.browse, "browse")
    context.send("a", "b", "c")
    browser, sink = context.open_receiver(kind="browse")
    browser.request(2)
    browser.drain(context.deadline)
    assert sink.bodies == ["a", "b"]
    browser.request(10)
    browser.drain(context.deadline)
    assert sink.bodies == ["a", "b", "c"]
    assert all(arrival.settled for arrival in sink.arrivals)
    browser.close(context.deadline)
    remaining = context.consume_remaining()
    assert remaining.bodies == ["a", "b", "c"]
    assert all(count in allowed_counts(context, 0) for count in remaining.counts)
    context.send(*["more than a page"] * 120, persistent=False)
    context.receive(min(120, context.capabilities.browse_limit or 120), kind="browse")


@check("IF-7")
def declared_inquiries_are_answered(context: CheckContext) -> None:
    capabilities = context.capabilities
    transport = context.transport
    has_depth = capabilities.administration or capabilities.depth_inquiry
    require(has_depth or capabilities.read_ahead_inquiry, "administration, depth_inquiry or read_ahead_inquiry")
    other = context.harness.queue()
    context.send("a", "b")
    if other != context.queue:
        context.send("elsewhere", queue=other)
    if capabilities.read_ahead_inquiry:
        assert transport.queue_read_ahead(context.queue, context.deadline) is not None
    if has_depth:
        statistics = transport.administration().statistics
        context.wait_for(lambda: statistics(context.queue).messages_current == 2, "expected a depth of 2")


# -- temporary queues --------------------------------------------------------------------------------------------------


@check("JM-6.2.2")
def a_temporary_queue_is_its_connections_own(context: CheckContext) -> None:
    with optional_feature():
        queue = context.session.create_temporary("queue", context.deadline)
    other = context.open_session(context.connect())
    context.send("a", session=other, queue=queue)
    # Only some providers track which connection owns a temporary queue.
    with contextlib.suppress(InvalidDestinationError, IllegalStateError):
        context.open_receiver(session=other, queue=queue)[0].close(context.deadline)
    receiver, arrivals = context.receive(1, queue=queue)
    receiver.settle(arrivals, ACCEPT)
    with pytest.raises(IllegalStateError):
        context.session.delete_temporary(queue, context.deadline)
    receiver.close(context.deadline)
    context.session.delete_temporary(queue, context.deadline)
    with contextlib.suppress(InvalidDestinationError):
        context.session.delete_temporary(queue, context.deadline)
