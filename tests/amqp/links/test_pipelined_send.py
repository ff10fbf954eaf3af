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

BATCH_SIZE = 64
"""The batch size in these tests. It is small enough not to fill any of the peer's windows."""
REJECTED = described(0x25, encode_list([described(0x1D, encode_list([symbol("amqp:precondition-failed")]))]))


class DelayedConfirmer:
    """Makes the peer delay its confirmations and reject chosen bodies. `received` and `accepted` list the bodies in order."""

    def __init__(self, peer: Peer, *, rejects: Iterable[bytes] = ()) -> None:
        peer.credit = 1500
        peer.on[TRANSFER] = self._transfer
        self.received: list[bytes] = []
        self.accepted: list[bytes] = []
        self.max_pending = 0
        """The highest number of messages that were unconfirmed at the same time."""
        self.confirm_threshold = 0
        """The peer confirms once this many messages are pending."""
        self._rejects = frozenset(rejects)
        self._waiting: list[tuple[int, bytes]] = []
        self._lock = threading.Lock()

    def _transfer(self, conversation: Conversation, frame: Frame) -> None:
        with self._lock:
            body = frame.payload[frame.payload.rindex(b"body-") :]
            self.received.append(body)
            self._waiting.append((frame[1], body))
            self.max_pending = max(self.max_pending, len(self._waiting))
            if len(self._waiting) >= self.confirm_threshold:
                self._decide(conversation, frame.channel)

    def confirm_all(self, conversation: Conversation) -> None:
        """Confirm the pending messages, and confirm later messages immediately."""
        with self._lock:
            self.confirm_threshold = 0
            self._decide(conversation, conversation.frames_of(TRANSFER)[0].channel)

    def forget(self) -> None:
        """Drop the pending messages of a lost connection, and confirm later messages immediately."""
        with self._lock:
            self.confirm_threshold = 0
            self._waiting.clear()

    def _decide(self, conversation: Conversation, channel: int) -> None:
        for number, body in self._waiting:
            rejected = body in self._rejects
            if not rejected:
                self.accepted.append(body)
            conversation.send(channel, DISPOSITION, TRUE, uint(number), uint(number), TRUE, REJECTED if rejected else ACCEPTED)
        self._waiting.clear()


class SendThread(threading.Thread):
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

    def wait(self) -> SendThread:
        self.join(TIMEOUT)
        assert not self.is_alive(), "it does not return"
        return self


def bodies(count: int) -> list[bytes]:
    return [b"body-%d" % number for number in range(count)]


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producer_core, "SEND_BATCH_SIZE", BATCH_SIZE)


@pytest.fixture
def connection(peer: Peer) -> Iterator[jmsclient.Connection]:
    with jmsclient.connect(peer.url) as connection:
        yield connection


def attached_producer(connection: jmsclient.Connection) -> MessageProducer:
    producer = connection.create_session().create_producer("q")
    producer.send(b"body-first")
    return producer


@pytest.mark.rule("IF-30")
def test_next_batch_is_sent_before_previous_is_confirmed(peer: Peer, connection: jmsclient.Connection) -> None:
    confirmer = DelayedConfirmer(peer)
    producer = attached_producer(connection)
    confirmer.confirm_threshold = 10_000
    sent = bodies(4 * BATCH_SIZE)
    running = SendThread(producer, iter(sent))
    wait_until(
        lambda: len(confirmer.received) == 1 + 2 * BATCH_SIZE, message="the second part does not come before the first is confirmed"
    )
    producer._core.session.transport_session.flush(None)
    assert len(confirmer.received) == 1 + 2 * BATCH_SIZE, "two parts at most, whatever the iterable has"
    assert running.is_alive(), "it waits for all confirmations"
    confirmer.confirm_all(peer.last)
    assert running.wait().error is None
    assert confirmer.received[1:] == sent
    numbers = [int(message_id.rpartition("-")[2]) for message_id in running.ids]
    assert numbers == list(range(numbers[0], numbers[0] + len(sent)))


def test_pipelined_bytes_are_bounded(peer: Peer, connection: jmsclient.Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    """If two batches exceed the byte limit, they are sent one after the other."""
    monkeypatch.setattr(sending, "MAX_PIPELINED_BYTES", BATCH_SIZE * 12)
    confirmer = DelayedConfirmer(peer)
    producer = attached_producer(connection)
    confirmer.confirm_threshold = BATCH_SIZE
    assert len(producer.send_many(bodies(4 * BATCH_SIZE))) == 4 * BATCH_SIZE
    assert confirmer.max_pending == BATCH_SIZE


@pytest.mark.rule("IF-30")
@pytest.mark.parametrize("refused", [10, BATCH_SIZE + 24, 3 * BATCH_SIZE + 5], ids=["first part", "second part", "last part"])
def test_send_error_reports_outcome_of_each_pipelined_message(peer: Peer, connection: jmsclient.Connection, refused: int) -> None:
    sent = bodies(4 * BATCH_SIZE)
    confirmer = DelayedConfirmer(peer, rejects=[sent[refused]])
    producer = attached_producer(connection)
    error = SendThread(producer, sent).wait().error
    assert isinstance(error, SendError)
    names = [*error.confirmed, *error.in_doubt, *error.unsent]
    start = min(int(message_id.rpartition("-")[2]) for message_id in names)
    known = {message_id: sent[int(message_id.rpartition("-")[2]) - start] for message_id in names}
    assert sorted(map(sent.index, map(known.get, names))) == list(range(len(sent)))
    assert [known[message_id] for message_id in error.confirmed] == confirmer.accepted[1:]
    assert error.in_doubt == ()
    assert sent[refused] in {known[message_id] for message_id in error.unsent}
    producer._core.session.transport_session.flush(None)
    assert len(confirmer.received) == 1 + len(error.confirmed) + 1, "what is unsent is never sent later"
    producer.send(b"body-after")


def test_unconfirmed_batches_are_in_doubt_after_connection_loss(peer: Peer, connection: jmsclient.Connection) -> None:
    confirmer = DelayedConfirmer(peer)
    producer = attached_producer(connection)
    confirmer.confirm_threshold = 10_000
    running = SendThread(producer, bodies(4 * BATCH_SIZE))
    wait_until(lambda: len(confirmer.received) == 1 + 2 * BATCH_SIZE, message="two parts do not come")
    peer.last.socket.shutdown(2)
    error = running.wait().error
    assert isinstance(error, SendError)
    assert (len(error.confirmed), len(error.in_doubt), len(error.unsent)) == (0, 2 * BATCH_SIZE, 2 * BATCH_SIZE)


def test_unwritten_batches_are_sent_in_order_after_reconnect(peer: Peer, connection: jmsclient.Connection) -> None:
    confirmer = DelayedConfirmer(peer)
    peer.credit = 1
    producer = attached_producer(connection)
    sent = bodies(4 * BATCH_SIZE)
    second_batch_requested = threading.Event()

    def generate() -> Iterator[bytes]:
        yield from sent[: 2 * BATCH_SIZE - 1]
        second_batch_requested.set()  # the first batch has started, and the second is about to start
        yield from sent[2 * BATCH_SIZE - 1 :]

    running = SendThread(producer, generate())
    assert second_batch_requested.wait(TIMEOUT)
    peer.credit = 1500
    peer.last.socket.shutdown(2)
    assert running.wait().error is None
    assert confirmer.received[1:] == sent
    assert len(running.ids) == len(set(running.ids)) == len(sent)


def test_messages_after_in_doubt_batch_are_not_sent_after_reconnect(peer: Peer, connection: jmsclient.Connection) -> None:
    confirmer = DelayedConfirmer(peer)
    peer.credit = 1 + 40
    producer = attached_producer(connection)
    confirmer.confirm_threshold = 10_000
    running = SendThread(producer, bodies(4 * BATCH_SIZE))
    wait_until(lambda: len(confirmer.received) == 1 + 40, message="what there is credit for does not come")
    peer.last.socket.shutdown(2)
    error = running.wait().error
    assert isinstance(error, SendError)
    assert (len(error.confirmed), len(error.in_doubt)) == (0, 40)
    assert len(error.unsent) == 4 * BATCH_SIZE - 40
    confirmer.forget()
    producer.send(b"body-after")
    assert confirmer.received[41:] == [b"body-after"]


@pytest.mark.slow
def test_credit_timeout_also_cancels_next_batch(peer: Peer, connection: jmsclient.Connection) -> None:
    confirmer = DelayedConfirmer(peer)
    peer.credit = 1 + BATCH_SIZE + 24
    producer = attached_producer(connection)
    producer.send_timeout = 1.0
    error = SendThread(producer, bodies(4 * BATCH_SIZE)).wait().error
    assert isinstance(error, SendError)
    assert (len(error.confirmed), len(error.in_doubt), len(error.unsent)) == (BATCH_SIZE + 24, 0, 3 * BATCH_SIZE - 24)
    (link,) = peer.last.links.values()
    link.sent = len(confirmer.received)
    grant(peer.last, link, 1000)
    producer._core.session.transport_session.flush(None)
    assert len(confirmer.received) == 1 + BATCH_SIZE + 24, "what timed out is never sent later"


def test_confirm_timeout_starts_when_batch_is_awaited(peer: Peer, connect: Callable[..., Client]) -> None:
    """Each batch gets the full timeout, as if the batches were sent one after the other."""
    confirmer = DelayedConfirmer(peer)
    clock = ManualClock()
    client = connect(f"{peer.url}?idle_timeout=0", clock=clock)
    sender = client.session.open_sender(QUEUE, None)
    confirmer.confirm_threshold = 10_000
    begun = sender.begin([PlainContent(kind=MessageKind.BYTES, body=b"body-1", message_id="ID:1")])
    wait_until(lambda: confirmer.received == [b"body-1"], message="it does not come")
    clock.advance(100.0)
    running = threading.Thread(target=lambda: receipts.extend(begun.finish(room_deadline=None, confirm_timeout=10.0)), daemon=True)
    receipts: list[Receipt] = []
    running.start()
    running.join(0.2)
    assert running.is_alive(), "it was written long ago, and waited for since now only"
    confirmer.confirm_all(peer.last)
    running.join(TIMEOUT)
    assert [receipt.message_id for receipt in receipts] == ["ID:1"]


def test_send_many_awaits_confirmations_when_iterable_raises(peer: Peer, connection: jmsclient.Connection) -> None:
    def generate() -> Iterator[bytes]:
        yield from bodies(2 * BATCH_SIZE + 8)
        raise LookupError("there are no more")

    confirmer = DelayedConfirmer(peer)
    producer = attached_producer(connection)
    confirmer.confirm_threshold = 10_000
    running = SendThread(producer, generate())
    wait_until(lambda: len(confirmer.received) == 1 + 2 * BATCH_SIZE, message="two parts do not come")
    assert running.is_alive(), "it waits for their confirmations"
    confirmer.confirm_all(peer.last)
    assert isinstance(running.wait().error, LookupError)
    assert len(confirmer.accepted) == 1 + 2 * BATCH_SIZE


def test_transacted_sender_does_not_pipeline(peer: Peer, connection: jmsclient.Connection) -> None:
    """The iterable that yields the bodies may commit, so no batch may be unconfirmed while it runs."""
    session = connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED)
    sender = session._core.transport_session.open_sender(Queue("q"), None)
    assert sender.most_ahead == 0
