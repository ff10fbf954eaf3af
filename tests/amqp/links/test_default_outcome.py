"""Tests default outcomes that requeue: the consumer gets each message once, and other consumers get it later
(DO-1, DO-2, IF-25).
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Message
from jmsclient.errors import InvalidFieldError, NotImplementedOutcomeError
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY
from tests.support.amqp.peer import DETACH, DISPOSITION, Peer
from tests.support.amqp.transport import Client, wait_for
from tests.support.waiting import TIMEOUT

Connect = Callable[..., Client]
MESSAGE = b"\x00\x53\x77\xa1\x01x"

# -- frames on the wire ------------------------------------------------------------------------------------------------

RELEASED, MODIFIED = 0x26, 0x27
WIRE_STATES: list[tuple[str, int, list[Any]]] = [
    ("released", RELEASED, []),
    ("rejected", RELEASED, []),
    ("amqp:rejected:list", RELEASED, []),
    ("modified", MODIFIED, [False, False]),
    ("modified(failed)", MODIFIED, [True, False]),
    ("modified(undeliverable-here)", MODIFIED, [False, True]),
]


def settlements(peer: Peer) -> list[tuple[int, int, list[Any]]]:
    """Return the number, state code and state fields of each delivery that the client settled."""
    return [
        (number, int(frame[4].descriptor), list(frame[4].value or []))
        for frame in peer.last.frames_of(DISPOSITION)
        for number in range(frame[1], (frame[1] if frame[2] is None else frame[2]) + 1)
    ]


@pytest.mark.rule("DO-1")
@pytest.mark.parametrize("end", ["the consumer closes", "its session closes"])
@pytest.mark.parametrize(("outcome", "state", "fields"), WIRE_STATES)
def test_close_settles_delivered_messages_with_default_outcome(
    peer: Peer, connect: Connect, outcome: str, state: int, fields: list[Any], end: str
) -> None:
    client = connect(peer.url)
    receiver, sink = client.receive(pre_settled=True, default_outcome=outcome)
    receiver.request(5)
    link = peer.last.receiving_link()
    assert not link.settled
    for _ in range(4):
        peer.last.transfer(link, MESSAGE)
    accepted, failed, unread, _ = wait_for(sink, 4)
    for arrival in (accepted, failed):
        arrival.handed_over = True
    receiver.accept(accepted)
    receiver.settle([failed], RETRY)  # the listener raised, but at-most-once forbids a redelivery
    receiver.settle([unread], RELEASE)
    client.session.flush(client.deadline())
    assert settlements(peer) == [(2, RELEASED, [])]
    if end == "the consumer closes":
        receiver.settle(sink.arrivals[3:], ACCEPT)  # read ahead
        receiver.close(client.deadline())
        expected = [(number, state, fields) for number in (0, 1, 3)]
    else:
        client.session.close(client.deadline())
        expected = [(0, state, fields), (1, state, fields), (3, RELEASED, [])]
    assert sorted(settlements(peer)[1:]) == expected


@pytest.mark.rule("DO-1")
@pytest.mark.parametrize(("outcome", "error"), [("received", InvalidFieldError), ("declared", NotImplementedOutcomeError)])
def test_invalid_default_outcome_closes_consumer(peer: Peer, connect: Connect, outcome: str, error: type[Exception]) -> None:
    client = connect(peer.url)
    receiver, sink = client.receive(pre_settled=True, default_outcome=outcome)
    receiver.request(5)
    receiver.request(5)
    peer.last.wait_for(lambda: peer.last.frames_of(DETACH), "the link was not closed")
    receiver.close(client.deadline())
    assert [type(closing) for closing in sink.closings] == [error]
    assert sink.arrivals == []


@pytest.mark.rule("DO-1")
def test_accepted_default_outcome_uses_presettled_link(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    for outcome in ("accepted", "amqp:accepted:list", None):
        receiver, _ = client.receive(pre_settled=True, default_outcome=outcome)
        receiver.request(1)
        assert peer.last.receiving_link().settled
        receiver.close(client.deadline())


# -- real brokers ------------------------------------------------------------------------------------------------------


@pytest.fixture
def queue() -> str:
    return f"queue:///live.{secrets.token_hex(6)}"


def texts(consumer: Any, count: int) -> list[str | None]:
    received = [consumer.receive(TIMEOUT) for _ in range(count)]
    assert None not in received
    return [message.text for message in received]


@pytest.mark.rule("DO-1")
@pytest.mark.real
@pytest.mark.timeout(300)
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK])
@pytest.mark.parametrize("outcome", ["released", "rejected", "modified", "modified(failed)"])
def test_messages_are_delivered_once_and_stay_on_queue(
    connection: jmsclient.Connection, queue: str, outcome: str, mode: AcknowledgeMode
) -> None:
    session = connection.create_session(mode)
    sent = [str(number) for number in range(20)]
    session.create_producer(queue).send_many(sent)
    consumer = session.create_consumer(queue, prefetch=5, at_most_once=True, default_outcome=outcome)
    assert texts(consumer, 15) == sent[:15]
    consumer.close()
    other = session.create_consumer(queue)
    assert sorted(texts(other, 20), key=str) == sorted(sent)


@pytest.mark.rule("DO-1")
@pytest.mark.real
@pytest.mark.timeout(300)
def test_failing_listener_gets_each_message_once(connection: jmsclient.Connection, queue: str) -> None:
    session = connection.create_session()
    sent = [str(number) for number in range(10)]
    session.create_producer(queue).send_many(sent)
    received: list[str | None] = []
    last = jmsclient.clock.SYSTEM_CLOCK.wakeup()

    def listen(message: Message) -> None:
        received.append(message.text)
        if len(received) == len(sent):
            last.wake()
        raise ValueError("no")

    consumer = session.create_consumer(queue, at_most_once=True, default_outcome="released", listener=listen)
    assert last.wait(TIMEOUT)
    consumer.close()
    assert received == sent
    assert sorted(texts(session.create_consumer(queue), 10), key=str) == sent


@pytest.mark.rule("DO-1")
@pytest.mark.real
@pytest.mark.timeout(300)
@pytest.mark.parametrize(("outcome", "error"), [("foo", InvalidFieldError), ("declared", NotImplementedOutcomeError)])
def test_unsupported_default_outcome_raises_and_keeps_message(
    connection: jmsclient.Connection, queue: str, outcome: str, error: type[Exception]
) -> None:
    session = connection.create_session()
    session.create_producer(queue).send("a")
    consumer = session.create_consumer(queue, at_most_once=True, default_outcome=outcome)
    with pytest.raises(error):
        consumer.receive(TIMEOUT)
    assert texts(session.create_consumer(queue), 1) == ["a"]
