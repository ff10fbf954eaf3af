"""Tests that outcomes are matched to the right sent messages, and that large messages arrive intact (IF-30)."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from jmsclient.errors import InvalidDestinationError, ResourceAllocationError, SendError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.transport.contract import Sender
from jmsclient_amqp.links import sender as sending
from jmsclient_amqp.primitives import described, encode_list, symbol, text, uint
from tests.support.amqp.peer import ACCEPTED, ATTACH, DETACH, DISPOSITION, TRANSFER, TRUE, Conversation, Frame, Peer, accept, grant
from tests.support.amqp.transport import QUEUE, Client
from tests.support.waiting import TIMEOUT

Connect = Callable[..., Client]
REJECTED = described(0x25, encode_list([described(0x1D, encode_list([symbol("amqp:precondition-failed")]))]))
DELETED = described(0x25, encode_list([described(0x1D, encode_list([symbol("failed"), text("AMQ119002")]))]))


def contents(*names: str) -> list[PlainContent]:
    return [PlainContent(kind=MessageKind.TEXT, body=name, message_id=f"ID:{name}", persistent=False) for name in names]


def send(client: Client, sender: Sender, *names: str, confirm: float = TIMEOUT) -> list[str]:
    receipts = sender.send(contents(*names), room_deadline=client.deadline(), confirm_timeout=confirm)
    return [receipt.message_id for receipt in receipts]


def decide(peer: Peer, number: int, outcome: bytes) -> None:
    channel = peer.last.frames_of(TRANSFER)[number].channel
    peer.last.send(channel, DISPOSITION, TRUE, uint(number), uint(number), TRUE, outcome)


def ignore_transfer(conversation: Conversation, frame: Frame) -> None:
    """Ignore a transfer, so that it is never confirmed."""


@pytest.mark.rule("IF-30")
def test_outcomes_match_messages_after_timed_out_send(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    sender = client.session.open_sender(QUEUE, client.deadline())
    peer.on[TRANSFER] = ignore_transfer
    first = sender.begin(contents("a", "b"))
    with pytest.raises(SendError, match="no confirmation") as caught:
        send(client, sender, "c", "d", confirm=0.1)
    assert caught.value.in_doubt == ("ID:c", "ID:d")
    last = sender.begin(contents("e", "f"))
    client.session.flush(client.deadline())
    for number, outcome in enumerate((ACCEPTED, ACCEPTED, REJECTED, ACCEPTED, REJECTED, ACCEPTED)):
        decide(peer, number, outcome)
    assert [receipt.message_id for receipt in first.finish(room_deadline=None, confirm_timeout=TIMEOUT)] == ["ID:a", "ID:b"]
    with pytest.raises(SendError) as caught:
        last.finish(room_deadline=None, confirm_timeout=TIMEOUT)
    assert (caught.value.confirmed, caught.value.in_doubt, caught.value.unsent) == (("ID:f",), (), ("ID:e",))
    peer.on.clear()
    assert send(client, sender, "g") == ["ID:g"]


@pytest.mark.rule("IF-30")
def test_late_outcome_does_not_affect_next_send(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    sender = client.session.open_sender(QUEUE, client.deadline())
    peer.on[TRANSFER] = ignore_transfer
    with pytest.raises(SendError, match="no confirmation"):
        send(client, sender, "a", "b", confirm=0.1)
    decide(peer, 0, ACCEPTED)

    def reject(conversation: Conversation, frame: Frame) -> None:
        for number in (1, 2):
            decide(peer, number, REJECTED if number == 1 else ACCEPTED)

    peer.on[TRANSFER] = reject
    assert send(client, sender, "c") == ["ID:c"]


def test_send_does_not_use_a_link_that_is_detaching_from_a_deleted_queue(peer, connect):
    client = connect(peer.url, transacted=True)
    sender = client.session.open_sender(QUEUE, client.deadline())
    send(client, sender, "a")
    peer.on[TRANSFER] = lambda conversation, frame: decide(peer, frame[1], DELETED)
    peer.on[DETACH] = lambda conversation, frame: None
    with pytest.raises(SendError, match="AMQ119002"):
        send(client, sender, "b")
    del peer.on[TRANSFER]
    assert send(client, sender, "c") == ["ID:c"]
    (detach,) = peer.last.frames_of(DETACH)
    assert peer.last.frames_of(TRANSFER)[-1][0] != detach[0]


@pytest.mark.parametrize(("transacted", "deleted", "attaches"), [(True, True, 1), (True, False, 0), (False, True, 0)])
def test_only_a_transacted_sender_to_a_deleted_queue_attaches_again(peer, connect, transacted, deleted, attaches):
    client = connect(peer.url, transacted=transacted)
    sender = client.session.open_sender(QUEUE, client.deadline())
    send(client, sender, "a")
    before = len(peer.last.frames_of(ATTACH))
    peer.on[TRANSFER] = lambda conversation, frame: decide(peer, frame[1], DELETED if deleted else REJECTED)
    with pytest.raises(SendError) as caught:
        send(client, sender, "b")
    assert isinstance(caught.value.__cause__, InvalidDestinationError) == deleted
    peer.on.clear()
    assert send(client, sender, "c") == ["ID:c"]
    assert len(peer.last.frames_of(ATTACH)) == before + attaches


@pytest.mark.parametrize("refused", range(5))
def test_incremental_credit_keeps_order_and_identifies_rejected_message(peer: Peer, connect: Connect, refused: int) -> None:
    client = connect(peer.url)
    peer.credit = 1

    def decide_and_grant(conversation: Conversation, frame: Frame) -> None:
        decide(peer, frame[1], REJECTED if frame[1] == refused else ACCEPTED)
        (link,) = conversation.links.values()
        link.sent = frame[1] + 1
        grant(conversation, link, 2 if frame[1] == 0 else 1)

    peer.on[TRANSFER] = decide_and_grant
    sender = client.session.open_sender(QUEUE, client.deadline())
    with pytest.raises(SendError) as caught:
        send(client, sender, *"abcde")
    names = [f"ID:{name}" for name in "abcde"]
    assert caught.value.unsent == (names.pop(refused),)
    assert caught.value.confirmed == tuple(names)
    bodies = [frame.payload[-1:] for frame in peer.last.frames_of(TRANSFER)]
    assert bodies == [b"a", b"b", b"c", b"d", b"e"]


@pytest.mark.parametrize(("size", "count"), [(3000, 150), (10_000, 150), (200_000, 7)], ids=["whole", "long", "many frames"])
def test_large_messages_arrive_intact_and_in_order(peer: Peer, connect: Connect, size: int, count: int) -> None:
    """The messages exceed one socket write, and the largest also exceed one frame."""
    peer.credit = 1000
    received: list[bytes] = []
    parts: list[bytes] = []

    def take(conversation: Conversation, frame: Frame) -> None:
        parts.append(frame.payload)
        if not frame[5]:
            received.append(b"".join(parts))
            parts.clear()
            accept(conversation, frame)

    peer.on[TRANSFER] = take
    client = connect(peer.url)
    sender = client.session.open_sender(QUEUE, client.deadline())
    bodies = [bytes(range(number, number + 50)) * (size // 50) for number in range(count)]
    messages = [
        PlainContent(kind=MessageKind.BYTES, body=body, message_id=f"ID:{number}", persistent=False)
        for number, body in enumerate(bodies)
    ]
    sender.send(messages, room_deadline=client.deadline(), confirm_timeout=TIMEOUT)
    assert len(received) == count
    for whole, body in zip(received, bodies, strict=True):
        assert whole.endswith(b"\x53\x75\xb0" + len(body).to_bytes(4, "big") + body)


@pytest.mark.slow
def test_messages_reported_unsent_never_reach_stalled_peer(peer: Peer, connect: Connect) -> None:
    """The link has enough credit, but the socket is full. Messages that are unwritten at the deadline are never sent."""
    peer.credit = 1000
    client = connect(peer.url)
    sender = client.session.open_sender(QUEUE, client.deadline())
    reading = threading.Event()
    first = threading.Event()

    def wait(conversation: Conversation, frame: Frame) -> None:
        first.set()
        assert reading.wait(TIMEOUT)

    peer.on[TRANSFER] = wait
    messages = [
        PlainContent(kind=MessageKind.BYTES, body=b"%03d" % number + b"x" * 250_000, message_id=f"ID:{number}", persistent=False)
        for number in range(200)
    ]
    begun = sender.begin(messages)
    with pytest.raises(ResourceAllocationError, match="did not read enough data"):
        sender.send(contents("behind"), room_deadline=client.deadline(0.5), confirm_timeout=0.5)
    with pytest.raises(SendError, match="no confirmation") as caught:
        begun.finish(room_deadline=client.deadline(0.2), confirm_timeout=0.2)
    error = caught.value
    assert first.is_set()
    assert error.confirmed == ()
    assert error.in_doubt == tuple(f"ID:{number}" for number in range(len(error.in_doubt)))
    assert error.unsent == tuple(f"ID:{number}" for number in range(len(error.in_doubt), 200))
    assert error.in_doubt
    assert error.unsent
    peer.on[TRANSFER] = ignore_transfer
    reading.set()
    client.session.flush(client.deadline())
    assert len([frame for frame in peer.last.frames_of(TRANSFER) if not frame[5]]) == len(error.in_doubt)
    peer.on.clear()
    assert send(client, sender, "after") == ["ID:after"]


@pytest.mark.rule("IF-30")
def test_large_batch_is_written_in_chunks(peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client reads the first outcomes before it writes the last messages, and the order is kept."""
    monkeypatch.setattr(sending, "MAX_WRITE_BYTES", 3000)
    peer.credit = 1000
    client = connect(peer.url)
    sender = client.session.open_sender(QUEUE, client.deadline())
    undecided: list[int] = []
    original_send = sending.SendingLink.send

    def counted(link: Any, messages: Sequence[Any], transaction: bytes | None = None) -> int:
        undecided.append(len(messages))
        return original_send(link, messages, transaction)

    monkeypatch.setattr(sending.SendingLink, "send", counted)
    names = [f"{number:04}" for number in range(300)]
    assert send(client, sender, *names) == [f"ID:{name}" for name in names]
    assert max(undecided) < 60
    assert sum(undecided) == 300
    assert [frame.payload[-4:].decode() for frame in peer.last.frames_of(TRANSFER)] == names
