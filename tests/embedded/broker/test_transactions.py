"""Tests commit, rollback and session close for transactions of the embedded broker (IF-28, T4 to T6, T12, T14)."""

from __future__ import annotations

import time

import pytest

from jmsclient.destination import Queue
from jmsclient.errors import (
    IllegalStateError,
    ResourceAllocationError,
    TransactionRolledBackError,
    UnsupportedFeatureError,
)
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Outcome, Verb
from tests.support.embedded.client import Client, Connect, content
from tests.support.embedded.invariants import check


@pytest.fixture
def tx(connect: Connect, client: Client) -> Client:
    """Return a transacted client of the same broker."""
    return connect(transacted=True)


def accept(client: Client, number: int, queue: str = "q") -> None:
    receiver, arrivals = client.take(number, queue, hand_over=True)
    receiver.settle(arrivals, ACCEPT)


# -- commit and rollback ---------------------------------------------------------------------------------------------


def test_sent_messages_are_invisible_until_commit(client: Client, tx: Client) -> None:
    tx.send("a", "b")
    stats = client.stats()
    assert (stats.messages_current, stats.messages_pending, stats.messages_received) == (0, 2, 0)
    assert stats.pending_by_kind.uncommitted_sent == 2
    assert client.states() == [("send+transaction", 0)] * 2
    assert client.bodies() == []
    _, sink = client.receiver(demand=5)
    tx.commit()
    sink.wait(2)
    assert client.stats().messages_received == 2


def test_rollback_discards_sent_messages(client: Client, tx: Client) -> None:
    tx.send("a")
    tx.rollback()
    tx.commit()
    stats = client.stats()
    assert (stats.messages_current, stats.messages_pending, stats.messages_received) == (0, 0, 0)


def test_messages_are_ordered_by_commit_then_send(client: Client, connect: Connect) -> None:
    first, second = connect(transacted=True), connect(transacted=True)
    first.send("1a")
    second.send("2a")
    client.send("plain")
    first.send("1b")
    second.send("2b")
    second.commit()
    first.commit()
    assert client.bodies() == ["plain", "2a", "2b", "1a", "1b"]


def test_commit_honours_priority_and_delivery_time(client: Client, tx: Client) -> None:
    tx.send("a", content("b", priority=9), content("unborn", delivery_time=time.time() + 1000))
    tx.commit()
    assert client.bodies() == ["b", "a"]
    assert client.stats().pending_by_kind.unborn == 1


def test_received_messages_are_pending_until_commit(client: Client, tx: Client) -> None:
    client.send("a", "b")
    accept(tx, 1)
    stats = client.stats()
    assert (stats.messages_current, stats.messages_pending) == (1, 1)
    assert stats.pending_by_kind.uncommitted_received == 1
    assert client.admin.messages("q", state="receive+transaction")[0].message_id is not None
    tx.commit()
    assert client.counts() == (1, 0)
    assert client.stats().messages_acknowledged == 1


@pytest.mark.rule("IF-28")
def test_rollback_requeues_accepted_messages_in_order_and_counts_them(client: Client, tx: Client) -> None:
    client.send("a", "b", "c")
    accept(tx, 2)
    tx.rollback()
    assert client.bodies() == ["a", "b", "c"]
    assert [count for _, count in client.states()] == [1, 1, 0]


@pytest.mark.rule("IF-28")
def test_rollback_leaves_unaccepted_messages_with_consumer(client: Client, tx: Client) -> None:
    client.send("a", "b")
    receiver, arrivals = tx.take(2, hand_over=True)
    receiver.settle(arrivals[:1], ACCEPT)
    tx.rollback()
    assert [(state, count) for state, count in client.states()] == [("visible", 1), ("receive+transaction", 1)]
    receiver.settle(arrivals[1:], ACCEPT)
    tx.commit()
    assert client.counts() == (1, 0)


@pytest.mark.rule("IF-28")
def test_outcomes_other_than_accept_bypass_transaction(client: Client, tx: Client) -> None:
    client.send("a", "b", "c")
    receiver, arrivals = tx.take(3, hand_over=True)
    receiver.settle(arrivals[:1], RELEASE)
    receiver.settle(arrivals[1:2], RETRY)
    receiver.settle(arrivals[2:], Outcome(verb=Verb.DEAD_LETTER))
    tx.session.flush(None)
    assert client.bodies() == ["a", "b"]
    assert client.bodies("DLQ") == ["c"]
    tx.rollback()
    assert client.bodies() == ["a", "b"]


@pytest.mark.rule("IF-28")
def test_transaction_spans_several_queues(client: Client, tx: Client) -> None:
    client.send("in1", queue="q1")
    client.send("in2", queue="q2")
    for end, left, out in ((tx.rollback, 1, 0), (tx.commit, 0, 1)):
        accept(tx, 1, "q1")
        accept(tx, 1, "q2")
        tx.send("out", queue="q3")
        end()
        assert [client.counts(queue) for queue in ("q1", "q2")] == [(left, 0)] * 2
        assert len(client.bodies("q3")) == out


@pytest.mark.rule("IF-28")
def test_next_transaction_starts_empty(client: Client, tx: Client) -> None:
    tx.send("a")
    tx.commit()
    tx.commit()
    tx.rollback()
    assert client.bodies() == ["a"]


@pytest.mark.rule("IF-31")
def test_rollback_and_close_free_quota(client: Client, connect: Connect) -> None:
    client.admin.create_queue("q", messages_maximum=2)
    for end in ("rollback", "close", "lose"):
        tx = connect(transacted=True)
        tx.send("a", "b")
        with pytest.raises(ResourceAllocationError):
            client.send("c", room=0)
        if end == "rollback":
            tx.rollback()
        elif end == "close":
            tx.session.close(None)
        else:
            tx.transport.lose()
        assert client.counts() == (0, 0)


# -- closing a session -----------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-14")
@pytest.mark.parametrize("how", ["session", "transport", "lost"])
def test_close_and_crash_roll_back_without_delay(timed_client: Client, connect: Connect, url: str, how: str) -> None:
    timed_client.admin.create_queue("q", redelivery_delay=100.0)
    timed_client.send("a", "b")
    tx = connect(url, timed_client.clock, transacted=True)
    receiver, arrivals = tx.take(2)
    arrivals[0].handed_over = True
    receiver.settle(arrivals[:1], ACCEPT)
    tx.send("c")
    if how == "session":
        tx.session.close(None)
    elif how == "transport":
        tx.transport.close(None)
    else:
        tx.transport.lose()
    assert timed_client.states() == [("visible", 1), ("visible", 0)]
    assert timed_client.bodies() == ["a", "b"]


@pytest.mark.rule("IF-9")
def test_closed_consumers_messages_stay_in_transaction(client: Client, tx: Client) -> None:
    client.send("a", "b")
    receiver, arrivals = tx.take(2, hand_over=True)
    receiver.settle(arrivals[:1], ACCEPT)
    receiver.close(None)
    assert client.counts() == (0, 2)
    tx.commit()
    assert client.counts() == (0, 1)
    tx.session.close(None)
    assert client.states() == [("visible", 1)]


def test_closed_session_rejects_sends(client: Client, tx: Client) -> None:
    """A send that races with the close must not leave its message in the `send` state forever (T4)."""
    sender = tx.session.open_sender(Queue("q"), None)
    tx.broker.executor.call(lambda: tx.broker.lifecycle.close_session(tx.session.broker_session, lambda: None))
    with pytest.raises(IllegalStateError):
        sender.send([content("a")], room_deadline=None, confirm_timeout=5)
    with pytest.raises(IllegalStateError):
        tx.receiver("q")
    assert [destination.name for destination in client.admin.destinations()] in ([], ["q"])
    check(client.broker)


def test_commit_and_rollback_require_transacted_session(client: Client) -> None:
    for call in (client.commit, client.rollback):
        with pytest.raises(IllegalStateError, match="not transacted"):
            call()
    client.send("a")
    assert client.bodies() == ["a"]


@pytest.mark.rule("IF-25")
def test_transacted_session_rejects_pre_settled_receiver(tx: Client) -> None:
    with pytest.raises(UnsupportedFeatureError):
        tx.receiver(pre_settled=True)


def test_repeated_settlement_in_transaction_counts_once(client: Client, tx: Client) -> None:
    """An exception between submitting a settlement and marking the message as settled causes a second settlement (IF-40)."""
    client.send("a")
    receiver, arrivals = tx.take(1, hand_over=True)
    receiver.settle(arrivals, ACCEPT)
    arrivals[0].settled = False
    receiver.settle(arrivals, ACCEPT)
    arrivals[0].settled = False
    receiver.settle(arrivals, RETRY)
    tx.commit()
    stats = client.stats()
    assert (stats.messages_acknowledged, stats.messages_current, stats.messages_pending) == (1, 0, 0)


# -- operator actions during a transaction ---------------------------------------------------------------------------


@pytest.mark.rule("IF-35")
@pytest.mark.parametrize("outcome", ["retry", "release", "dead_letter"])
def test_commit_rolls_back_after_operator_removes_message(client: Client, tx: Client, outcome: str) -> None:
    """The commit must be atomic, and another consumer may already be processing the removed message (IF-28)."""
    client.send("a", "b")
    accept(tx, 2)
    tx.send("out", queue="out")
    (owner,) = {info.owner for info in client.admin.messages("q")}
    assert client.admin.recover_stuck(client.admin.messages("q")[0].message_id or "", outcome) == 1
    other, taken = client.take(1) if outcome != "dead_letter" else (None, [])
    with pytest.raises(TransactionRolledBackError, match="an administrator removed"):
        tx.commit()
    assert client.counts("out") == (0, 0)
    if other is not None:
        assert taken[0].content.body() == "a"
        assert client.counts() == (1, 1)
        other.settle(taken, ACCEPT)
        client.session.flush(None)
    else:
        assert client.bodies("DLQ") == ["a"]
    assert client.bodies() == ["b"]
    assert owner is not None
    tx.commit()  # the next transaction starts empty


@pytest.mark.rule("IF-35")
def test_commit_succeeds_after_operator_accepts_message(client: Client, tx: Client) -> None:
    client.send("a", "b")
    accept(tx, 2)
    tx.send("out", queue="out")
    client.admin.recover_stuck(client.admin.messages("q")[0].message_id or "", "accept")
    tx.commit()
    assert client.counts("out") == (1, 0)
    assert client.counts() == (0, 0)
    assert client.stats().messages_acknowledged == 2


@pytest.mark.rule("IF-35")
def test_rollback_skips_message_removed_by_operator(client: Client, tx: Client) -> None:
    client.send("a", "b")
    accept(tx, 2)
    client.admin.recover_stuck(client.admin.messages("q")[0].message_id or "", "retry")
    other, taken = client.take(1, hand_over=True)
    tx.rollback()
    assert client.counts() == (1, 1)
    other.settle(taken, ACCEPT)
    client.session.flush(None)
    assert client.bodies() == ["b"]


@pytest.mark.rule("IF-28")
def test_commit_that_races_with_close_raises_transaction_rolled_back(client: Client, tx: Client) -> None:
    """The session closes after the commit's open check. The close rolls back, so the commit must not report an empty success."""
    client.send("a")
    accept(tx, 1)
    tx.session.close(None)
    tx.session._closed = False  # simulates an open check that ran before the close
    with pytest.raises(TransactionRolledBackError):
        tx.session.commit(None)
    assert client.bodies() == ["a"]
