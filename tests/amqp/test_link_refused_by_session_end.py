"""Tests a broker that refuses a link by ending its session, as RabbitMQ 3.10 does (IF-26).

Only that link fails. If the queue exists with another type, the client uses the address for existing queues.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jmsclient.destination import Queue, Topic
from jmsclient.errors import ConfigurationError, ConnectionLostError, InvalidDestinationError, SendError
from jmsclient.message import MessageKind, PlainContent
from jmsclient_amqp.primitives import described, encode_list, symbol, text
from tests.support.amqp.peer import ATTACH, BEGIN, END, TRANSFER, Conversation, Frame, Peer, attach
from tests.support.amqp.transport import Client, wait_for
from tests.support.waiting import TIMEOUT

Connect = Callable[..., Client]
MESSAGE = described(0x77, text("hello"))


def address(frame: Frame) -> str:
    return str((frame[5] if frame[2] else frame[6]).value[0])


def refusing(name: str, *unwanted: str) -> Callable[[Conversation, Frame], None]:
    """Return an attach handler that ends the session with the condition `name` for these addresses."""

    def answer(conversation: Conversation, frame: Frame) -> None:
        if address(frame) in unwanted:
            conversation.end(frame.channel, described(0x1D, encode_list([symbol(name), text("inequivalent arg")])))
        else:
            attach(conversation, frame)

    return answer


@pytest.fixture
def client(peer: Peer, connect: Connect) -> Client:
    return connect(f"{peer.url}?provider=rabbitmq")


def test_receiver_falls_back_to_existing_queue_address(peer: Peer, client: Client) -> None:
    peer.on[ATTACH] = refusing("amqp:precondition-failed", "/queue/q")
    receiver, sink = client.receive()
    assert [address(frame) for frame in peer.last.frames_of(ATTACH)] == ["/queue/q", "/amq/queue/q"]
    receiver.request(1)
    peer.last.transfer(peer.last.receiving_link(), MESSAGE)
    wait_for(sink, 1)
    assert client.listener.losses == []


def test_sender_falls_back_to_existing_queue_address(peer: Peer, client: Client) -> None:
    peer.on[ATTACH] = refusing("amqp:precondition-failed", "/queue/q")
    assert client.send("a")[0].message_id == "ID:a"
    assert [address(frame) for frame in peer.last.frames_of(ATTACH)] == ["/queue/q", "/amq/queue/q"]
    assert client.listener.losses == []


@pytest.mark.parametrize(
    ("name", "destination", "kind"),
    [
        ("amqp:unauthorized-access", Queue("q"), ConfigurationError),
        ("amqp:not-found", Queue("q"), InvalidDestinationError),
        ("amqp:precondition-failed", Topic("q"), InvalidDestinationError),
        ("amqp:precondition-failed", Queue("both"), InvalidDestinationError),
    ],
)
def test_refused_sender_does_not_affect_other_links(
    peer: Peer, client: Client, name: str, destination: Queue, kind: type[Exception]
) -> None:
    """The error is immediate and gives the reason. The session's other links continue, and its senders reattach."""
    other = client.session.open_sender(Queue("other"), client.deadline())
    receiver, sink = client.receive(destination=Queue("third"))
    peer.on[ATTACH] = refusing(name, "/queue/q", "/topic/q", "/queue/both", "/amq/queue/both")
    for _ in range(2):
        with pytest.raises(kind, match="inequivalent arg"):
            client.session.open_sender(destination, client.deadline())
    assert client.send("a", to=Queue("fourth"))[0].message_id == "ID:a"
    other.send([], room_deadline=client.deadline(), confirm_timeout=5.0)
    receiver.request(1)
    peer.last.transfer(peer.last.receiving_link(), MESSAGE)
    wait_for(sink, 1)
    assert (client.listener.losses, sink.closings) == ([], [])
    client.session.close(client.deadline())


def test_refused_message_does_not_affect_other_links(peer: Peer, client: Client) -> None:
    """For example, the user may lack the permission to send. Every send fails immediately, and consumers are unaffected."""
    receiver, sink = client.receive(destination=Queue("third"))
    sender = client.session.open_sender(Queue("q"), client.deadline())
    peer.on[TRANSFER] = lambda conversation, frame: conversation.end(
        frame.channel, described(0x1D, encode_list([symbol("amqp:unauthorized-access"), text("not you")]))
    )
    for number in range(3):
        content = PlainContent(kind=MessageKind.TEXT, body="x", message_id=f"ID:{number}")
        with pytest.raises(SendError, match=r"not you.*check this user's permissions") as caught:
            sender.send([content], room_deadline=client.deadline(), confirm_timeout=TIMEOUT)
        assert caught.value.in_doubt == (f"ID:{number}",)
    del peer.on[TRANSFER]
    assert client.send("a")[0].message_id == "ID:a"
    receiver.request(1)
    peer.last.transfer(peer.last.receiving_link(), MESSAGE)
    wait_for(sink, 1)
    assert (client.listener.losses, sink.closings) == ([], [])


def test_ended_session_without_sender_is_not_reopened(peer: Peer, client: Client) -> None:
    """The client would loop forever if the broker allows no session."""
    client.receive()
    peer.last.end(
        peer.last.frames_of(BEGIN)[1].channel, described(0x1D, encode_list([symbol("amqp:resource-limit-exceeded"), text("none")]))
    )
    peer.last.wait_for(lambda: len(peer.last.frames_of(END)) > 1, "the end was not answered")
    with pytest.raises(ConnectionLostError, match="none"):
        client.send("a")


@pytest.mark.parametrize("name", ["amqp:unauthorized-access", "amqp:precondition-failed"])
def test_refused_receiver_does_not_affect_other_links(peer: Peer, client: Client, name: str) -> None:
    peer.on[ATTACH] = refusing(name, "/queue/q", "/amq/queue/q")
    with pytest.raises((ConfigurationError, InvalidDestinationError), match="inequivalent arg"):
        client.receive()
    client.receive(destination=Queue("other"))
    assert client.listener.losses == []
