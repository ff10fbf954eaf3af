"""Tests credit, drain, multi-frame transfers and outcomes between two engines (AMQP 1.0 sections 2.6.7, 2.7.5, 3.4 and 4)."""

from __future__ import annotations

import pytest

from jmsclient_amqp.engine.delivery_states import (
    ACCEPT,
    ACCEPTED,
    DECLARED,
    MODIFIED,
    REJECTED,
    RELEASE,
    RELEASED,
    DeliveryState,
    PeerOutcome,
    modified,
    rejected,
    transactional,
)  # fmt: skip
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.performatives import Disposition, Flow, Transfer
from jmsclient_amqp.primitives import Described, described, encode_list, uint, ulong
from tests.support.amqp.engine_pair import Pair, bodies, raw, settle_all
from tests.support.amqp.frame_monitor import Wiretap


def transfer(pair: Pair, link: object, payload: bytes, **fields: object) -> None:
    """Feed the client one transfer frame with arbitrary fields, as if the server had sent it."""
    other = link.session  # type: ignore[attr-defined]
    performative = Transfer(**({"handle": link.handle} | fields))  # type: ignore[arg-type, attr-defined]
    pair.client.receive(raw(performative, payload, channel=other.channel))


def test_credit_is_counted_per_message_not_per_frame() -> None:
    """See AMQP 1.0 section 2.6.7."""
    pair = Pair(client={"max_frame": 600})
    link, other = pair.receiver(credit=3)
    other.send([b"x" * 5000, b"y" * 5000])
    assert other.credit == 1
    pair.run()
    assert link.credit == 1
    assert bodies(link) == [b"x" * 5000, b"y" * 5000]
    link.grant(2)
    pair.run()
    assert pair.last(Flow).delivery_count == 2
    assert other.credit == 3


def test_drain_advances_delivery_count_and_later_credit_is_unaffected() -> None:
    """On a drain, the sender uses up the credit for which it has no messages (AMQP 1.0 section 2.6.7)."""
    pair = Pair()
    link, other = pair.receiver(credit=100)
    other.send([b"a"])
    link.drain()
    pair.run()
    assert other.drain_requested
    assert not link.drained
    other.drained()
    pair.run()
    assert link.drained
    assert link.count == other.count == 100
    link.grant(5)
    pair.run()
    assert other.credit == 5
    assert not other.drain_requested


def test_withdrawn_credit_does_not_reduce_later_grants() -> None:
    pair = Pair()
    link, other = pair.receiver(credit=10)
    other.send([b"on", b"its", b"way"])
    assert link.withdraw() == 10
    pair.run()
    assert len(bodies(link)) == 3
    assert other.credit == 0
    link.grant(4)
    pair.run()
    assert other.credit == 4


def test_grants_are_merged_into_one_flow_after_dispositions() -> None:
    """If the credit arrived first, the broker would send newer messages ahead of the released messages (IF-28)."""
    pair = Pair()
    link, other = pair.receiver(credit=5)
    other.send([b"a", b"b"])
    pair.run()
    before = len(pair.to_server)
    link.grant(1)
    link.grant(2)
    settle_all(link, RELEASE)
    pair.run()
    assert [type(performative) for _, performative, _ in pair.to_server[before:]] == [Disposition, Flow]
    assert other.credit == 6


def test_continuation_frames_inherit_delivery_id_and_settled_flag() -> None:
    """See AMQP 1.0 section 2.7.5."""
    pair = Pair()
    link, other = pair.receiver(credit=5)
    transfer(pair, other, b"a", delivery_id=7, delivery_tag=b"t", message_format=0, settled=True, more=True)
    transfer(pair, other, b"b", more=True)
    transfer(pair, other, b"c", settled=False)
    transfer(pair, other, b"d", delivery_id=8, delivery_tag=b"u", settled=False)
    first, second = link.take().runs
    assert (first.messages, first.settled) == ([b"abc"], True)
    assert (second.messages, second.settled) == ([b"d"], False)


def test_aborted_delivery_uses_credit_and_yields_no_message() -> None:
    pair = Pair()
    link, other = pair.receiver(credit=5)
    transfer(pair, other, b"a" * 100, delivery_id=0, delivery_tag=b"t", more=True)
    transfer(pair, other, b"", aborted=True)
    transfer(pair, other, b"whole", delivery_id=1, delivery_tag=b"u")
    taken = link.take()
    assert taken.aborted == 1
    assert [run.messages for run in taken.runs] == [[b"whole"]]
    assert link.credit == 3


OUTCOMES: list[tuple[DeliveryState, PeerOutcome]] = [
    (ACCEPT, PeerOutcome(ACCEPTED)),
    (RELEASE, PeerOutcome(RELEASED)),
    (rejected(), PeerOutcome(REJECTED)),
    (rejected(Condition("a:b", "no")), PeerOutcome(REJECTED, Condition("a:b", "no"))),
    (modified(failed=True, undeliverable=False), PeerOutcome(MODIFIED)),
    (transactional(b"tx", ACCEPT), PeerOutcome(ACCEPTED)),
    (transactional(b"tx", rejected(Condition("a:b", "no"))), PeerOutcome(REJECTED, Condition("a:b", "no"))),
    (DeliveryState(DECLARED, described(DECLARED, encode_list([b"\xa0\x02tx"]))), PeerOutcome(DECLARED, value=b"tx")),
]


@pytest.mark.parametrize(("state", "outcome"), OUTCOMES, ids=[f"{row[0].code:#x}-{place}" for place, row in enumerate(OUTCOMES)])
def test_delivery_state_is_reported_to_sender_as_outcome(state: DeliveryState, outcome: PeerOutcome) -> None:
    pair = Pair()
    link, other = pair.sender(credit=100)
    first = link.send([b"x"] * 10)
    pair.run()
    settle_all(other, state)
    assert [event.type for event in pair.run()] == [EventType.OUTCOME]
    assert link.take_outcomes() == [(first, 10, outcome)]
    assert len(pair.to_client[-1:]) == 1, "neighbours are settled by one frame"


def test_out_of_order_outcomes_are_each_reported_once() -> None:
    pair = Pair()
    link, other = pair.sender(credit=100)
    first = link.send([b"x"] * 6)
    pair.run()
    numbers = [run.first + index for run in other.take().runs for index in range(len(run.messages))]
    for chosen in ([numbers[4], numbers[5], numbers[1]], [numbers[1]], [numbers[0]], numbers):
        other.settle(chosen, ACCEPT)
        pair.run()
    decided = [
        number - first for result in link.take_outcomes() for number in range(result.first, result.first + result.deliveries)
    ]
    assert decided == [1, 4, 5, 0, 2, 3]


def test_sender_settles_terminal_outcome_and_ignores_received_state() -> None:
    """`received` is not an outcome (AMQP 1.0 section 3.4). A receiver that settles second waits for the sender (2.6.12)."""
    pair = Pair()
    link, other = pair.sender(credit=100)
    link.send([b"x"] * 3)
    pair.run()
    channel = other.session.channel
    received = described(0x23, encode_list([uint(0), ulong(0)]))
    pair.client.receive(raw(Disposition(True, 0, 2, state=received), channel=channel))
    assert link.take_outcomes() == []
    pair.client.receive(raw(Disposition(True, 0, 2, state=ACCEPT.encoded), channel=channel))
    assert [result.deliveries for result in link.take_outcomes()] == [3]
    pair.run()
    answer = pair.last(Disposition)
    assert (answer.role, answer.first, answer.last, answer.settled) == (False, 0, 2, True)


def test_settlement_without_state_yields_empty_outcome() -> None:
    pair = Pair()
    link, other = pair.sender(credit=100)
    link.send([b"x"])
    pair.run()
    pair.client.receive(raw(Disposition(True, 0, settled=True), channel=other.session.channel))
    assert [result.outcome for result in link.take_outcomes()] == [PeerOutcome(0)]


def test_transactional_transfers_carry_transaction_state(wiretap: Wiretap) -> None:
    wiretap.allowed.add("transaction")  # none is declared
    pair = Pair(server={"max_frame": 600})
    link, _ = pair.sender(credit=100)
    link.send([b"small", b"x" * 2000], transactional(b"tx"))
    pair.run()
    states = [performative.state for _, performative, _ in pair.to_server if isinstance(performative, Transfer)]
    assert states == [Described(0x34, [b"tx"])] * len(states)
    assert len(states) > 3


def test_abandoned_deliveries_report_no_outcome() -> None:
    pair = Pair()
    link, other = pair.sender(credit=100)
    first = link.send([b"x"] * 5)
    link.abandon(first + 1, 2)
    pair.run()
    settle_all(other)
    pair.run()
    assert [(result.first - first, result.deliveries) for result in link.take_outcomes()] == [(0, 1), (3, 2)]
