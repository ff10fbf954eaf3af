"""Tests that every state change of a message is in the transition table, and that every rule of the table is used."""

from __future__ import annotations

from typing import Any

import pytest

from jmsclient.message import PlainContent
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, EXPIRE, RELEASE, RETRY, Outcome, Verb
from jmsclient_embedded.queues.entry import QueueEntry
from jmsclient_embedded.states import TRANSITIONS, MessageState, allowed
from tests.support.embedded.client import Client, Connect, content
from tests.support.waiting import wait_until

Move = tuple[MessageState | None, MessageState]


@pytest.fixture
def moves(monkeypatch: pytest.MonkeyPatch) -> set[Move]:
    """Return a set that collects every state change of a message during the test."""
    slot, seen = QueueEntry.__dict__["state"], set[Move]()

    def change(entry: QueueEntry, state: MessageState | None) -> None:
        try:
            before = slot.__get__(entry)
        except AttributeError:  # the entry is being initialized
            before = None
        if before is None and state is MessageState.RECEIVE:  # a plain message has no entry until it is taken
            seen.update({(None, MessageState.VISIBLE), (MessageState.VISIBLE, state)})
        elif state is not None and state is not before:
            seen.add((before, state))
        slot.__set__(entry, state)

    monkeypatch.setattr(QueueEntry, "state", property(slot.__get__, change))
    return seen


def message(body: str, **settings: Any) -> PlainContent:
    return content(body, properties={"unit": "u"} if body.startswith("unit") else {}, **settings)


def drain_queue(client: Client) -> None:
    client.admin.pause_consumption("q")
    client.admin.drain("q")
    client.admin.resume_consumption("q")


def test_observed_transitions_match_transition_table(
    timed_client: Client, connect: Connect, url: str, clock: ManualClock, moves: set[Move]
) -> None:
    """Covers T4 to T17 and IF-34."""
    admin = timed_client.admin
    admin.create_queue("q", unit_of_order="unit", redelivery_limit=2)
    admin.create_queue("elsewhere")
    tx = connect(url, clock, transacted=True)

    def expiring(body: str) -> PlainContent:
        return message(body, expiration=clock.wall() + 5)

    def scheduled(body: str) -> PlainContent:
        return message(body, delivery_time=clock.wall() + 5)

    # T4 to T6: commit into each state, and roll back.
    tx.send("rolled back")
    tx.rollback()
    tx.send("visible", scheduled("delayed"), message("unit head"), message("unit ordered"))
    tx.commit()
    tx.send("paused")
    admin.pause_insertion("q")
    tx.commit()
    # T8, T9: a message becomes due during an insertion pause, and insertion resumes.
    clock.advance(6)
    wait_until(lambda: {state for state, _ in timed_client.states()} == {"visible", "ordered", "paused"})
    admin.resume_insertion("q")
    # IF-34, T10, T12: the head of a unit is received and accepted.
    receiver, sink = timed_client.receiver(demand=10)
    for number in range(4, 6):
        sink.wait(number)
        receiver.settle(sink.arrivals[:number], ACCEPT)
    timed_client.session.flush(None)
    receiver.close(None)
    assert timed_client.counts() == (0, 0)
    # T7, T8, T16: send into each state, then expire the messages.
    timed_client.send(
        expiring("visible"), message("unit head", expiration=clock.wall() + 5), expiring("unit ordered"), scheduled("unit delayed")
    )
    timed_client.send(message("delayed", delivery_time=clock.wall() + 500, expiration=clock.wall() + 5))
    tx.send(expiring("paused"))
    clock.advance(4)
    admin.pause_insertion("q")
    tx.commit()
    clock.advance(30)
    wait_until(lambda: timed_client.stats().messages_expired == 5)
    admin.resume_insertion("q")
    drain_queue(timed_client)
    # T13 to T15, T17: requeue into each state, then delete, move or dead-letter the messages.
    for outcome in (RELEASE, RETRY, Outcome(verb=Verb.RELEASE, delay=5.0), Outcome(verb=Verb.RETRY, delay=5.0)):
        for paused in (False, True):
            timed_client.send("back")
            receiver, arrivals = timed_client.take(1, hand_over=True)
            if paused:
                admin.pause_insertion("q")
            receiver.settle(arrivals, outcome)
            receiver.close(None)
            timed_client.session.flush(None)
            admin.resume_insertion("q")
            drain_queue(timed_client)
    timed_client.send(message("unit head"), message("unit ordered"), scheduled("delayed"))
    admin.pause_consumption("q")
    admin.move("q", "elsewhere")
    admin.resume_consumption("q")
    timed_client.send("failing")
    receiver, arrivals = timed_client.take(1, hand_over=True)
    receiver.settle(arrivals, Outcome(verb=Verb.DEAD_LETTER))
    timed_client.session.flush(None)

    # T16: a consumer settles a message as expired.
    timed_client.send(expiring("late"))
    receiver, arrivals = timed_client.take(1)
    clock.advance(6)
    receiver.settle(arrivals, EXPIRE)
    timed_client.session.flush(None)

    # T8, T9: a due or resumed message waits behind the head of its unit.
    timed_client.send("unit of no one", message("unit head"), scheduled("unit due"), scheduled("due"))
    tx.send(message("unit paused"))
    admin.pause_insertion("q")
    tx.commit()
    admin.resume_insertion("q")
    clock.advance(6)
    wait_until(lambda: timed_client.counts()[1] == 0)
    # A dead letter enters a paused queue, which is then deleted.
    admin.create_queue("failing", redelivery_limit=0, error_destination="q")
    timed_client.send("a", queue="failing")
    receiver, arrivals = timed_client.take(1, "failing", hand_over=True)
    admin.pause_insertion("q")
    receiver.settle(arrivals, RETRY)
    wait_until(lambda: timed_client.stats().pending_by_kind.paused == 1)
    timed_client.session.close(None)
    admin.delete_destination("q")

    rows = [row for row in TRANSITIONS if row.source is not row.target]  # the hand-over (T11) changes only the count
    table = {(row.source, row.target) for row in rows}
    assert {move for move in moves if not allowed(*move)} == set()
    for rule in {row.rule for row in rows}:
        assert moves & {(row.source, row.target) for row in rows if row.rule == rule}, f"{rule} moved nothing"
    assert table - moves == {(MessageState.RECEIVE, MessageState.ORDERED)}  # a received message is always the head of its unit
