"""Acknowledge modes, the list of unacknowledged messages and the acknowledgement batcher, without a broker (IF-39)."""

from __future__ import annotations

import threading
from typing import Any, cast

import pytest

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import ConfigurationError, IllegalStateError, UnsupportedFeatureError
from jmsclient.jms.receiving.ack_batcher import AckBatcher
from jmsclient.jms.receiving.acknowledgement import PRUNE_THRESHOLD, UnacknowledgedMessages, acknowledge_scope, checked_mode
from jmsclient.message import MessageKind, PlainContent
from jmsclient.options import AcknowledgeMode
from jmsclient.transport.contract import Arrival, Outcome

AUTO, CLIENT = AcknowledgeMode.AUTO, AcknowledgeMode.CLIENT
DUPS_OK, INDIVIDUAL = AcknowledgeMode.DUPS_OK, AcknowledgeMode.INDIVIDUAL


@pytest.mark.parametrize(
    ("mode", "closed", "settled", "expected"),
    [
        (AUTO, False, False, "ignore"),
        (AUTO, True, True, "ignore"),
        (CLIENT, False, False, "session"),
        (CLIENT, False, True, "ignore"),
        (DUPS_OK, False, False, "ignore"),
        (DUPS_OK, True, False, "ignore"),
        (INDIVIDUAL, False, False, "message"),
        (INDIVIDUAL, False, True, "ignore"),
    ],
)
def test_acknowledge_scope_depends_on_mode_and_state(mode: AcknowledgeMode, closed: bool, settled: bool, expected: str) -> None:
    assert acknowledge_scope(mode, closed=closed, settled=settled) == expected


@pytest.mark.parametrize("mode", [CLIENT, INDIVIDUAL])
@pytest.mark.parametrize("settled", [True, False])
def test_acknowledge_on_closed_session_raises(mode: AcknowledgeMode, settled: bool) -> None:
    with pytest.raises(IllegalStateError):
        acknowledge_scope(mode, closed=True, settled=settled)


@pytest.mark.parametrize("mode", list(AcknowledgeMode))
def test_transacted_mode_requires_provider_transaction_support(mode: AcknowledgeMode) -> None:
    assert checked_mode(mode, transactions=True) is mode
    if mode is not AcknowledgeMode.TRANSACTED:
        assert checked_mode(mode, transactions=False) is mode
    else:
        with pytest.raises(UnsupportedFeatureError, match=mode.name):
            checked_mode(mode, transactions=False)


@pytest.mark.parametrize("mode", ["client", 1, None])
def test_invalid_acknowledge_mode_is_refused(mode: Any) -> None:
    with pytest.raises(ConfigurationError, match="AUTO"):
        checked_mode(mode, transactions=True)


def test_unacknowledged_list_keeps_order_and_removes_by_identity() -> None:
    receivers: list[Any] = [object(), object()]
    content = PlainContent(kind=MessageKind.TEXT, body="x")
    arrivals = [Arrival(receivers[number % 2], number, content, delivery_count=1, persistent=True, size=1) for number in range(4)]
    unacknowledged = UnacknowledgedMessages()
    for arrival in arrivals:
        unacknowledged.append(arrival)
    unacknowledged.undo(arrivals[0])
    assert unacknowledged.all() == arrivals
    unacknowledged.undo(arrivals[3])
    unacknowledged.forget([arrivals[1]])
    assert unacknowledged.all() == [arrivals[0], arrivals[2]]
    assert (
        unacknowledged.has_unsettled_from(receivers[0]),
        unacknowledged.has_unsettled_from(receivers[1]),
        len(unacknowledged),
    ) == (True, False, 2)


@pytest.mark.rule("IF-39")
def test_settled_messages_are_pruned_from_unacknowledged_list() -> None:
    """In INDIVIDUAL mode any thread may acknowledge, but only the session's thread changes the list. It must still stay small."""
    receiver: Any = object()
    content = PlainContent(kind=MessageKind.TEXT, body="x")
    unacknowledged = UnacknowledgedMessages()
    for number in range(3 * PRUNE_THRESHOLD):
        arrival = Arrival(receiver, number, content, delivery_count=1, persistent=True, size=1)
        unacknowledged.append(arrival)
        arrival.settled = True
    assert (len(unacknowledged) <= PRUNE_THRESHOLD, unacknowledged.all(), unacknowledged.has_unsettled_from(receiver)) == (
        True,
        [],
        False,
    )


class SlowReceiver:
    """A receiver whose `settle` blocks until `may_end` is set. Like a real backend, it marks messages as settled last."""

    def __init__(self) -> None:
        self.begun = threading.Event()
        self.may_end = threading.Event()
        self.settled: list[Arrival] = []

    def settle(self, arrivals: list[Arrival], outcome: Outcome) -> None:
        self.begun.set()
        assert self.may_end.wait(10.0)
        self.settled += arrivals
        for arrival in arrivals:
            arrival.settled = True


@pytest.mark.rule("IF-39")
def test_concurrent_flushes_settle_each_message_once() -> None:
    """The background executor's timer and the consumer can both flush. A broker would treat a second settlement as stale."""
    receiver = SlowReceiver()
    batcher = AckBatcher(100, SYSTEM_CLOCK, lambda due, call: None)
    content = PlainContent(kind=MessageKind.TEXT, body="x")
    arrivals = [Arrival(cast(Any, receiver), n, content, delivery_count=1, persistent=False, size=1) for n in range(3)]
    for arrival in arrivals:
        batcher.add(arrival)
    threads = [threading.Thread(target=batcher.flush) for _ in range(2)]
    threads[0].start()
    assert receiver.begun.wait(10.0)
    threads[1].start()
    threads[1].join(0.05)
    assert threads[1].is_alive(), "whoever flushes returns when all is handed over, by whomever"
    receiver.may_end.set()
    for thread in threads:
        thread.join(10.0)
    assert receiver.settled == arrivals
    assert len(batcher) == 0


@pytest.mark.rule("IF-39")
def test_acknowledgement_added_during_flush_is_sent_by_next_flush() -> None:
    """Without the GIL, a whole flush can run between the lookup of the list and the append."""
    receiver = SlowReceiver()
    receiver.may_end.set()
    batcher = AckBatcher(100, SYSTEM_CLOCK, lambda due, call: None)
    content = PlainContent(kind=MessageKind.TEXT, body="x")
    first, second = (Arrival(cast(Any, receiver), n, content, delivery_count=1, persistent=False, size=1) for n in range(2))
    batcher.add(first)
    append = batcher._arrivals.append
    batcher.flush()
    append(second)
    batcher.flush()
    assert receiver.settled == [first, second]
