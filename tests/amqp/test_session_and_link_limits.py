"""Tests a broker's limits on the number of sessions and links (IF-19)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode
from jmsclient.errors import ResourceAllocationError
from jmsclient_amqp.primitives import described, text
from tests.support.amqp.peer import ATTACH, BEGIN, DETACH, DISPOSITION, END, FLOW, Conversation, Frame, Peer, answer
from tests.support.amqp.transport import QUEUE, Client, wait_for
from tests.support.waiting import TIMEOUT

Connect = Callable[..., Client]


@pytest.fixture(params=["channel-max", "ibm-mq", "universal-messaging"])
def single_session_peer(peer: Peer, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Peer:
    """A peer that allows only one session. Its open frame announces the limit, or the provider in the URL implies it."""

    def begin(conversation: Conversation, frame: Frame) -> None:
        assert len(conversation.frames_of(BEGIN)) == 1, "a second session"
        answer(conversation, frame)

    if request.param == "channel-max":
        peer.channel_max = 0
    else:
        peer.product = "named by the URL"
        peer.parameters = f"?provider={request.param}"
    peer.on[BEGIN] = begin
    monkeypatch.setattr("jmsclient_amqp.connection.engine_sessions.ECHO_TIMEOUT", 0.05)  # this peer never answers an echo request
    return peer


@pytest.mark.slow_except(1)
def test_jms_sessions_share_single_allowed_amqp_session(single_session_peer: Peer) -> None:
    with jmsclient.connect(f"{single_session_peer.url}{'&' if '?' in single_session_peer.url else '?'}reconnect=no") as connection:
        sessions = [connection.create_session(AcknowledgeMode.CLIENT) for _ in range(3)]
        consumers = [session.create_consumer(f"queue:///q{number}") for number, session in enumerate(sessions)]
        for session in sessions:
            session.create_producer("queue:///out").send("a")
        for number, consumer in enumerate(consumers):
            consumer._core.intake.request_window()  # as `receive` would
            link = single_session_peer.last.wait_for(
                lambda name=f"q{number}": link_from(single_session_peer.last, name), "no credit"
            )
            single_session_peer.last.transfer(link, described(0x77, text(str(number))))
            message = consumer.receive(TIMEOUT)
            assert message is not None
            assert message.text == str(number)
        sessions[0].acknowledge()
        sessions[1].close()
        single_session_peer.last.wait_for(lambda: len(single_session_peer.last.frames_of(DETACH)) == 2, "its links are open still")
        assert len(single_session_peer.last.frames_of(END)) == 0, "the others go on"
        outcomes = [frame[4].descriptor for frame in single_session_peer.last.frames_of(DISPOSITION) if frame[0]]
        assert outcomes == [0x24, 0x27], "acknowledged, and given back"
        sessions[2].create_producer("queue:///out").send("b")
        sessions[2].recover()
    assert len(single_session_peer.last.frames_of(BEGIN)) == 1


def link_from(conversation: Conversation, name: str) -> Any:
    """Return the client's receiving link for this address once it has credit, or None."""
    wanted = [(frame.channel, frame[1]) for frame in conversation.frames_of(ATTACH) if frame[2] and frame[5].value[0] == name]
    return next((conversation.links[key] for key in wanted if conversation.links[key].credit > 0), None)


def test_flush_completes_when_broker_ignores_echo(single_session_peer: Peer, connect: Connect) -> None:
    """A broker should answer an echo request, but is not required to (AMQP 1.0 section 2.7.4)."""
    client = connect(single_session_peer.url)
    single_session_peer.on[FLOW] = lambda conversation, frame: None
    client.session.flush(client.deadline())


def test_session_limit_refuses_only_the_excess_session(peer: Peer) -> None:
    peer.channel_max = 3
    with jmsclient.connect(f"{peer.url}?reconnect=no") as connection:
        sessions = [connection.create_session() for _ in range(3)]
        with pytest.raises(ResourceAllocationError, match="the broker allows 3 sessions per connection; close unused sessions"):
            connection.create_session()
        sessions[0].close()
        connection.create_session().create_producer("queue:///q").send("a")


def test_link_limit_refuses_only_the_excess_link(peer: Peer, connect: Connect) -> None:
    peer.handle_max = 1
    client = connect(peer.url)
    receiver, sink = client.receive()
    client.session.open_sender(QUEUE, client.deadline())
    for refused in (client.receive, lambda: client.session.open_sender(QUEUE, client.deadline())):
        with pytest.raises(ResourceAllocationError, match="the peer allows 2 links per session"):
            refused()
    receiver.request(1)
    peer.last.transfer(peer.last.receiving_link(), described(0x77, text("a")))
    wait_for(sink, 1)
