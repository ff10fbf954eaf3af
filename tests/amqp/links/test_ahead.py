"""Tests `send_many` with two batches in flight: order, limits and error reports (IF-30)."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator

import pytest

import jmsclient
from jmsclient.destination import Queue
from jmsclient.errors import SendError
from jmsclient.jms.producer import MessageProducer
from jmsclient.jms.sending import producer_core
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import Receipt
from jmsclient_amqp.links import sender as sending
from jmsclient_amqp.primitives import described, encode_list, symbol, uint
from tests.support.amqp.peer import ACCEPTED, DISPOSITION, TRANSFER, TRUE, Conversation, Frame, Peer, grant
from tests.support.amqp.transport import QUEUE, Client
from tests.support.waiting import TIMEOUT, wait_until

PART = 64
"""The batch size in these tests. It is small enough not to fill any of the peer's windows."""
REJECTED = described(0x25, encode_list([described(0x1D, encode_list([symbol("amqp:precondition-failed")]))]))


class Deciding:
    """Makes the peer delay its confirmations and reject chosen bodies. `received` and `accepted` list the bodies in order."""

    def __init__(self, peer: Peer, *, rejects: Iterable[bytes] = ()) -> None:
        peer.credit = 1500
        peer.on[TRANSFER] = self._transfer
        self.heard: list[bytes] = []
        self.accepted: list[bytes] = []
        self.most = 0
        """The highest number of messages that were unconfirmed at the same time."""
        self.at_least = 0
        """The peer confirms once this many messages are pending."""
        self._rejects = frozenset(rejects)
        self._waiting: list[tuple[int, bytes]] = []
        self._lock = threading.Lock()

    def _transfer(self, conversation: Conversation, frame: Frame) -> None:
        with self._lock:
            body = frame.payload[frame.payload.rindex(b"body-") :]
            self.heard.append(body)
            self._waiting.append((frame[1], body))
            self.most = max(self.most, len(self._waiting))
            if len(self._waiting) >= self.at_least:
                self._decide(conversation, frame.channel)

    def on_outcome(self, conversation: Conversation) -> None:
        """Confirm the pending messages, and confirm later messages immediately."""
        with self._lock:
            self.at_least = 0
            self._decide(conversation, conversation.heard(TRANSFER)[0].channel)

    def forget(self) -> None:
        """Drop the pending messages of a lost connection, and confirm later messages immediately."""
        with self._lock:
            self.at_least = 0
            self._waiting.clear()

    def _decide(self, conversation: Conversation, channel: int) -> None:
        for number, body in self._waiting:
            rejected = body in self._rejects
            conversation.send(channel, DISPOSITION, TRUE, uint(number), uint(number), TRUE, REJECTED if rejected else ACCEPTED)
            if not rejected:
                self.accepted.append(body)
        self._waiting.clear()


class Sending(threading.Thread):
    """Runs `send_many` on its own thread."""

    def __init__(self, producer: MessageProducer, bodies: Iterable[bytes]) -> None:
        super().__init__(name="sending", daemon=True)
        self.ids: list[str] = []
        self.error: Exception | None = None
        self._producer = producer
        self._bodies = bodies
        self.start()

    def run(self) -> None:
        try:
            self.ids = self._producer.send_many(self._bodies)
        except Exception as error:
            self.error = error

    def over(self) -> Sending:
        self.join(TIMEOUT)
        assert not self.is_alive(), "it does not return"
        return self


def bodies(count: int) -> list[bytes]:
    return [b"body-%d" % number for number in range(count)]


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producer_core, "SEND_BATCH_SIZE", PART)


@pytest.fixture
def connection(peer: Peer) -> Iterator[jmsclient.Connection]:
    with jmsclient.connect(peer.url) as one:
        yield one


def attached(connection: jmsclient.Connection) -> MessageProducer:
    producer = connection.create_session().create_producer("q")
    producer.send(b"body-first")
    return producer


def test_if_30_next_batch_is_sent_before_previous_is_confirmed(peer: Peer, connection: jmsclient.Connection) -> None:
    deciding = Deciding(peer)
    producer = attached(connection)
    deciding.at_least = 10_000
    sent = bodies(4 * PART)
    running = Sending(producer, iter(sent))
    wait_until(lambda: len(deciding.heard) == 1 + 2 * PART, message="the second part does not come before the first is confirmed")
    producer._core.session.transport_session.flush(None)
    assert len(deciding.heard) == 1 + 2 * PART, "two parts at most, whatever the iterable has"
    assert running.is_alive(), "it waits for all confirmations"
    deciding.on_outcome(peer.last)
    assert running.over().error is None
    assert deciding.heard[1:] == sent
    numbers = [int(one.rpartition("-")[2]) for one in running.ids]
    assert numbers == list(range(numbers[0], numbers[0] + len(sent)))


def test_pipelined_bytes_are_bounded(peer: Peer, connection: jmsclient.Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    """If two batches exceed the byte limit, they are sent one after the other."""
    monkeypatch.setattr(sending, "MAX_PIPELINED_BYTES", PART * 12)
    deciding = Deciding(peer)
    producer = attached(connection)
    deciding.at_least = PART
    assert len(producer.send_many(bodies(4 * PART))) == 4 * PART
    assert deciding.most == PART


@pytest.mark.parametrize("refused", [10, PART + 24, 3 * PART + 5], ids=["first part", "second part", "last part"])
def test_if_30_send_error_reports_outcome_of_each_pipelined_message(
    peer: Peer, connection: jmsclient.Connection, refused: int
) -> None:
    sent = bodies(4 * PART)
    deciding = Deciding(peer, rejects=[sent[refused]])
    producer = attached(connection)
    error = Sending(producer, sent).over().error
    assert isinstance(error, SendError)
    first = refused // PART * PART  # the start of the failed batch
    names = [*error.confirmed, *error.in_doubt, *error.unsent]
    start = min(int(one.rpartition("-")[2]) for one in names)
    known = {one: sent[first + int(one.rpartition("-")[2]) - start] for one in names}
    assert len(known) == len(names) == min(2 * PART, len(sent) - first), "the part that failed, and the one behind it"
    assert sorted(map(sent.index, known.values())) == list(range(first, first + len(names)))
    assert [known[one] for one in error.confirmed] == deciding.accepted[1 + first :]
    assert error.in_doubt == ()
    assert sent[refused] in {known[one] for one in error.unsent}
    producer._core.session.transport_session.flush(None)
    assert len(deciding.heard) == 1 + first + len(error.confirmed) + 1, "what is unsent is never sent later"
    producer.send(b"body-after")


def test_unconfirmed_batches_are_in_doubt_after_connection_loss(peer: Peer, connection: jmsclient.Connection) -> None:
    deciding = Deciding(peer)
    producer = attached(connection)
    deciding.at_least = 10_000
    running = Sending(producer, bodies(4 * PART))
    wait_until(lambda: len(deciding.heard) == 1 + 2 * PART, message="two parts do not come")
    peer.last.socket.shutdown(2)
    error = running.over().error
    assert isinstance(error, SendError)
    assert (len(error.confirmed), len(error.in_doubt), len(error.unsent)) == (0, 2 * PART, 0)


def test_unwritten_batches_are_sent_in_order_after_reconnect(peer: Peer, connection: jmsclient.Connection) -> None:
    deciding = Deciding(peer)
    peer.credit = 1
    producer = attached(connection)
    sent = bodies(4 * PART)
    asked = threading.Event()

    def some() -> Iterator[bytes]:
        yield from sent[: 2 * PART - 1]
        asked.set()  # the first batch has started, and the second is about to start
        yield from sent[2 * PART - 1 :]

    running = Sending(producer, some())
    assert asked.wait(TIMEOUT)
    peer.credit = 1500
    peer.last.socket.shutdown(2)
    assert running.over().error is None
    assert deciding.heard[1:] == sent
    assert len(running.ids) == len(set(running.ids)) == len(sent)


def test_messages_after_in_doubt_batch_are_not_sent_after_reconnect(peer: Peer, connection: jmsclient.Connection) -> None:
    deciding = Deciding(peer)
    peer.credit = 1 + 40
    producer = attached(connection)
    deciding.at_least = 10_000
    running = Sending(producer, bodies(4 * PART))
    wait_until(lambda: len(deciding.heard) == 1 + 40, message="what there is credit for does not come")
    peer.last.socket.shutdown(2)
    error = running.over().error
    assert isinstance(error, SendError)
    assert (len(error.confirmed), len(error.in_doubt)) == (0, 40)
    assert len(error.unsent) in (PART - 40, 2 * PART - 40), "as far as it had begun"
    deciding.forget()
    producer.send(b"body-after")
    assert deciding.heard[41:] == [b"body-after"]


def test_credit_timeout_also_cancels_next_batch(peer: Peer, connection: jmsclient.Connection) -> None:
    deciding = Deciding(peer)
    peer.credit = 1 + PART + 24
    producer = attached(connection)
    producer.send_timeout = 1.0
    error = Sending(producer, bodies(4 * PART)).over().error
    assert isinstance(error, SendError)
    assert (len(error.confirmed), len(error.in_doubt), len(error.unsent)) == (24, 0, 2 * PART - 24)
    (link,) = peer.last.links.values()
    link.sent = len(deciding.heard)
    grant(peer.last, link, 1000)
    producer._core.session.transport_session.flush(None)
    assert len(deciding.heard) == 1 + PART + 24, "what timed out is never sent later"


def test_confirm_timeout_starts_when_batch_is_awaited(peer: Peer, connect: Callable[..., Client]) -> None:
    """Each batch gets the full timeout, as if the batches were sent one after the other."""
    deciding = Deciding(peer)
    clock = ManualClock()
    client = connect(f"{peer.url}?idle_timeout=0", clock=clock)
    sender = client.session.open_sender(QUEUE, None)
    deciding.at_least = 10_000
    begun = sender.begin([PlainContent(kind=MessageKind.BYTES, body=b"body-1", message_id="ID:1")])
    wait_until(lambda: deciding.heard == [b"body-1"], message="it does not come")
    clock.advance(100.0)
    running = threading.Thread(target=lambda: found.extend(begun.finish(room_deadline=None, confirm_timeout=10.0)), daemon=True)
    found: list[Receipt] = []
    running.start()
    running.join(0.2)
    assert running.is_alive(), "it was written long ago, and waited for since now only"
    deciding.on_outcome(peer.last)
    running.join(TIMEOUT)
    assert [one.message_id for one in found] == ["ID:1"]


def test_send_many_awaits_confirmations_when_iterable_raises(peer: Peer, connection: jmsclient.Connection) -> None:
    def some() -> Iterator[bytes]:
        yield from bodies(2 * PART + 8)
        raise LookupError("there are no more")

    deciding = Deciding(peer)
    producer = attached(connection)
    deciding.at_least = 10_000
    running = Sending(producer, some())
    wait_until(lambda: len(deciding.heard) == 1 + 2 * PART, message="two parts do not come")
    assert running.is_alive(), "it waits for their confirmations"
    deciding.on_outcome(peer.last)
    assert isinstance(running.over().error, LookupError)
    assert len(deciding.accepted) == 1 + 2 * PART


def test_transacted_sender_does_not_pipeline(peer: Peer, connection: jmsclient.Connection) -> None:
    """The iterable that yields the bodies may commit, so no batch may be unconfirmed while it runs."""
    session = connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED)
    sender = session._core.transport_session.open_sender(Queue("q"), None)
    assert sender.most_ahead == 0
