"""Tests session windows, sequence numbers, handles and ending a session (AMQP 1.0 sections 2.5 and 2.8.10)."""

from __future__ import annotations

import pytest

from jmsclient_amqp.engine.errors import EngineError
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.performatives import Begin, Detach, End, Flow, Source, Target, Transfer
from jmsclient_amqp.engine.session import UNLIMITED_WINDOW
from tests.support.amqp.engine_pair import Pair, bodies, frames, raw, settle_all, take_output

NEAR_WRAPAROUND = (1 << 32) - 3


def test_transfers_beyond_session_window_are_held_back() -> None:
    """Three messages of four frames each are twelve transfers, and the peer's window allows five (AMQP 1.0 section 2.5.6)."""
    pair = Pair(server={"max_frame": 512})
    session, other = pair.session()
    link, server_link = pair.sender(session, credit=10)
    other.flow = lambda **_: None  # type: ignore[method-assign]  # the server never renews its window
    pair.server.receive(b"")
    pair.client.receive(raw(Flow(session.next_outgoing, 5, 1, UNLIMITED_WINDOW), channel=other.channel))
    link.send([bytes((letter,)) * 1500 for letter in b"abc"])
    sent = [performative for _, performative, _ in frames(take_output(pair.client)) if isinstance(performative, Transfer)]
    assert len(sent) == 5
    assert session.next_outgoing == 5, "transfers are numbered when they go"
    link.close()
    assert take_output(pair.client) == b"", "the detach waits behind the transfers of its link"
    pair.client.receive(raw(Flow(5, 100, 1, UNLIMITED_WINDOW), channel=other.channel))
    rest = [performative for _, performative, _ in frames(take_output(pair.client))]
    assert [type(performative) for performative in rest] == [Transfer] * 7 + [Detach]
    assert server_link.credit == 10


def test_incoming_window_is_renewed_before_exhaustion() -> None:
    pair = Pair()
    link, other = pair.receiver(credit=10_000)
    session = link.session
    other.send([b"x"] * 1500)
    pair.run()
    assert session._window > session._max_window // 2
    assert pair.last(Flow).next_incoming_id == 1500


def test_sequence_numbers_wrap_at_32_bits() -> None:
    """Transfer ids, delivery ids and credit keep working after the wraparound (AMQP 1.0 section 2.8.10)."""
    pair = Pair(client={"first_id": NEAR_WRAPAROUND}, server={"first_id": NEAR_WRAPAROUND, "max_frame": 600})
    session, _ = pair.session()
    link, server_link = pair.sender(session, credit=1000)
    first = link.send([b"%d" % number for number in range(10)] + [b"x" * 2000])
    pair.run()
    assert settle_all(server_link) == [b"%d" % number for number in range(10)] + [b"x" * 2000]
    pair.run()
    assert [(item.first - first, item.deliveries) for item in link.take_outcomes()] == [(0, 11)]
    assert link.credit == 989
    back, other = pair.receiver(session, credit=100)
    for number in range(10):
        other.send([b"%d" % number])
        pair.run()
    runs = back.take().runs
    assert [item for run in runs for item in run.messages] == [b"%d" % number for number in range(10)]
    numbers = [run.first + index for run in runs for index in range(len(run.messages))]
    assert numbers == list(range(numbers[0], numbers[0] + 10))
    for number in numbers:
        back.settle([number], pytest.importorskip("jmsclient_amqp.engine.delivery_states").ACCEPT)
    pair.run()
    assert sum(item.deliveries for item in other.take_outcomes()) == 10


def test_delivery_numbers_are_unique_across_sessions() -> None:
    """The peer numbers deliveries per session. A late settlement must not match a message of another session."""
    pair = Pair()
    numbers: list[int] = []
    for name in "abc":
        link, other = pair.receiver(name=name, credit=5)
        other.send([b"a", b"b"])
        pair.run()
        numbers += [run.first for run in link.take().runs]
    assert len(set(numbers)) == 3


def test_simultaneous_end_discards_transfers_in_flight() -> None:
    """After sending end, the client discards all frames until the peer's end arrives (AMQP 1.0 section 2.5.5)."""
    pair = Pair()
    link, other = pair.receiver(credit=5)
    session = link.session
    other.send([b"late"])
    other.session.end()
    session.end()
    assert [(event.type, event.endpoint) for event in pair.run()] == [(EventType.CLOSED, session)]
    assert bodies(link) == []
    assert session.fully_closed
    assert other.session.fully_closed
    assert link.fully_closed


def test_nothing_is_written_after_end() -> None:
    pair = Pair()
    session, _ = pair.session()
    sender, _ = pair.sender(session, credit=5)
    receiver, other = pair.receiver(session, credit=5)
    other.send([b"a"])
    pair.run()
    session.end()
    assert sender.credit == 0
    settle_all(receiver)
    receiver.grant(1)
    session.sender("late", Source("late"), Target("queue"))
    assert [type(performative) for _, performative, _ in frames(take_output(pair.client))] == [End]


def test_detached_link_has_no_credit_and_writes_no_flow() -> None:
    pair = Pair()
    link, other = pair.sender(credit=5)
    other.close()
    pair.run()
    link.flow(echo=True)
    assert (link.credit, take_output(pair.client)) == (0, b"")


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_session_ends_if_a_transfer_may_have_crossed_the_detach(is_confirmed: bool) -> None:
    """The outcomes that follow the detach are still reported."""
    pair = Pair()
    session, _ = pair.session()
    session.ends_at_crossed_detach = True
    late, deleted = pair.sender(session, "late", credit=5)
    healthy, other = pair.sender(session, "healthy", credit=5)
    late.send([b"a"])
    healthy.send([b"b", b"c"])
    pair.run()
    if is_confirmed:
        settle_all(deleted)
    deleted.close()
    settle_all(other)
    pair.run()
    assert session.fully_closed is not is_confirmed
    assert [run.deliveries for run in healthy.take_outcomes()] == [2]


def test_disposition_does_not_overtake_a_transfer_that_waits_for_the_window() -> None:
    pair = Pair()
    session, other = pair.session()
    link, _ = pair.sender(session, credit=5)
    session._peer_window = 0
    link.abandon(link.send([b"a"]), 1)
    assert take_output(pair.client) == b""
    other.end()
    pair.run()
    assert session.first_discarded == 0


def test_end_from_peer_is_answered() -> None:
    pair = Pair()
    session, other = pair.session()
    other.end()
    pair.run()
    assert isinstance(pair.last(End), End)
    assert session.fully_closed


def test_frames_on_ended_session_are_ignored() -> None:
    """A real broker sends such frames."""
    pair = Pair()
    _, other = pair.session()
    channel = other.channel
    other.end()
    pair.run()
    pair.client.receive(raw(Flow(0, 1, 0, 1), channel=channel))
    assert pair.client.condition is None


def test_handles_respect_handle_max_and_are_not_reused_immediately() -> None:
    pair = Pair(server={"handle_max": 1})
    session, _ = pair.session()
    first, _ = pair.receiver(session, "a")
    first.close()
    pair.run()
    second, _ = pair.receiver(session, "b")
    third, _ = pair.receiver(session, "c")
    assert [first.handle, second.handle, third.handle] == [0, 1, 0]
    with pytest.raises(EngineError, match="the peer allows 2 links"):
        session.receiver("d", Source("q"), Target("d"))


def test_flow_with_echo_is_answered() -> None:
    pair = Pair()
    session, other = pair.session()
    session.flow(echo=True)
    pair.run()
    assert isinstance(pair.last(Flow, to_client=True), Flow)
    pair.client.events()
    other.flow(echo=True)
    pair.run()
    link, server_link = pair.receiver(session, credit=7)
    server_link.flow(echo=True)
    pair.run()
    answer = pair.last(Flow)
    assert (answer.handle, answer.link_credit) == (link.handle, 7)


def test_begin_response_carries_remote_channel() -> None:
    pair = Pair()
    pair.session()
    client_session, server_session = pair.session()
    assert pair.last(Begin, to_client=True).remote_channel == client_session.channel == server_session.remote_channel
