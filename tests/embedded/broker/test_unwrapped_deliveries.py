"""Tests that a delivery without a queue entry is settled, requeued and listed like any other (IF-8, IF-9, IF-11, T12, T14)."""

from __future__ import annotations

import pytest

from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Arrival, Outcome
from jmsclient_embedded.queues.entry import UnwrappedDelivery
from tests.support.embedded.client import Client, Connect, mark_handed_over


@pytest.fixture(autouse=True)
def _create_queue(client: Client) -> None:
    """Create the queue in advance, because a send that creates its queue does not use the fast path."""
    client.admin.create_queue("q")


def is_unwrapped(arrivals: list[Arrival]) -> list[bool]:
    """Return for each arrival whether it has no queue entry."""
    return [isinstance(arrival, UnwrappedDelivery) and arrival.entry is None for arrival in arrivals]


def test_accepting_a_delivery_creates_no_queue_entry_object(client: Client) -> None:
    client.send("a", "b", "c")
    receiver, arrivals = client.take(3, hand_over=True)
    for arrival in arrivals:
        receiver.accept(arrival)
    assert client.broker.executor.call(lambda: client.broker.dispatcher.queues["q"].queue.stats.acknowledged) == 3
    assert is_unwrapped(arrivals) == [True, True, True]
    assert client.counts() == (0, 0)


@pytest.mark.rule("IF-8")
def test_listed_delivery_shows_owner_and_can_be_accepted(client: Client) -> None:
    client.send("a", "b")
    receiver, (first, second) = client.take(2)
    assert is_unwrapped([first, second]) == [True, True]
    receiver.accept(first)
    (shown,) = client.admin.messages("q")
    assert (shown.message_id, shown.state, shown.delivery_count) == (second.content.message_id, "receive", 0)
    assert shown.owner is not None
    receiver.accept(second)
    assert client.stats().messages_acknowledged == 2


@pytest.mark.parametrize(("outcome", "count"), [(RELEASE, 0), (RETRY, 1)], ids=["release", "retry"])
def test_requeued_delivery_keeps_position_and_ignores_stale_accept(client: Client, outcome: Outcome, count: int) -> None:
    client.send("a", "b", "c")
    receiver, arrivals = client.take(2, hand_over=True)
    assert is_unwrapped(arrivals) == [True, True]
    receiver.settle(arrivals[:1], outcome)
    assert client.states() == [("visible", count), ("visible", 0), ("receive", 1)]
    arrivals[0].settled = False
    receiver.accept(arrivals[0])  # stale, because the message was requeued
    assert client.states() == [("visible", count), ("visible", 0), ("receive", 1)]
    assert client.broker.settler.stale == 1
    again, (next_one,) = client.take(1)
    assert (next_one.content.body(), next_one.delivery_count) == ("a", count + 1)
    again.settle([next_one], ACCEPT)
    receiver.accept(arrivals[1])
    assert client.counts() == (1, 0)


@pytest.mark.rule("IF-9", "IF-11")
def test_session_close_counts_only_handed_over_deliveries(connect: Connect) -> None:
    client, other = connect(), connect()
    client.send("a", "b", "c")
    receiver, arrivals = client.take(3)
    assert is_unwrapped(arrivals) == [True, True, True]
    mark_handed_over(receiver, arrivals[:2])
    receiver.accept(arrivals[0])
    client.session.close(None)
    assert other.states() == [("visible", 1), ("visible", 0)]
    assert other.bodies() == ["b", "c"]


def test_accept_joins_the_transaction(connect: Connect) -> None:
    client, other = connect(transacted=True), connect()
    other.send("a", "b")
    receiver, arrivals = client.take(2, hand_over=True)
    assert is_unwrapped(arrivals) == [True, True]
    receiver.accept(arrivals[0])
    client.rollback()
    assert [row for row in other.states() if row[0] == "visible"] == [("visible", 1)]
    receiver.accept(arrivals[1])
    client.commit()
    assert other.bodies() == ["a"]


def test_recover_stuck_requeues_unwrapped_delivery(client: Client) -> None:
    client.send("a", "b")
    receiver, arrivals = client.take(2, hand_over=True)
    assert is_unwrapped(arrivals) == [True, True]
    assert client.admin.recover_stuck(str(arrivals[0].content.message_id)) == 1
    receiver.accept(arrivals[0])
    receiver.accept(arrivals[1])
    assert client.states() == [("visible", 1)]
    assert client.broker.settler.stale == 1
