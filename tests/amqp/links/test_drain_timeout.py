"""Tests the drain timeout: the link is detached, its messages are returned, and a new link replaces it (IF-18)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from jmsclient import AcknowledgeMode
from jmsclient.destination import Topic
from jmsclient.errors import ConnectionLostError, RequestTimeoutError, TransactionRolledBackError
from jmsclient.events import Event
from jmsclient.jms.connection import Connection, connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT
from jmsclient.transport.registry import parse_failover_urls
from jmsclient_amqp.primitives import NULL, Described, described, text
from tests.support.amqp.peer import ATTACH, DETACH, DISPOSITION, FLOW, TRANSFER, Conversation, Frame, Link, Peer, record_credit
from tests.support.amqp.transport import Client, wait_for
from tests.support.waiting import TIMEOUT

Connect = Callable[..., Client]
MESSAGE = described(0x77, text("hello"))
ACCEPTED = Described(0x24, [])
RELEASED = Described(0x26, [])
FAILED = Described(0x27, [True, False])


@pytest.fixture
def silent_peer(peer: Peer) -> Peer:
    """A peer that never answers a drain."""
    peer.on[FLOW] = record_credit
    return peer


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


def sent_outcomes(conversation: Conversation) -> dict[int, Any]:
    """Return the outcome that the client sent for each delivery number."""
    outcomes: dict[int, Any] = {}
    for frame in conversation.frames_of(DISPOSITION):
        if frame[0]:
            outcomes |= dict.fromkeys(range(frame[1], (frame[1] if frame[2] is None else frame[2]) + 1), frame[4])
    return outcomes


class DrainThread:
    """Runs a blocking `drain` on its own thread."""

    def __init__(self, receiver: Any) -> None:
        self.error: BaseException | None = None
        self._receiver = receiver
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._receiver.drain(None)
        except BaseException as error:
            self.error = error

    def wait(self) -> BaseException | None:
        self._thread.join(TIMEOUT)
        assert not self._thread.is_alive()
        return self.error


def sync_io_thread(transport: Any) -> None:
    """Wait until the I/O thread has checked its timers and the peer has received the resulting frames."""
    present = transport.present if hasattr(transport, "present") else transport
    # Two calls are needed, because the loop runs queued calls first, then checks its timers, and then sends frames.
    for _ in range(2):
        present.context.loop.call(present.context.barrier, None, "a look at the clock")


def advance(clock: ManualClock, transport: Any, seconds: float) -> None:
    """Advance the clock and wait until the I/O thread has checked its timers."""
    clock.advance(seconds)
    sync_io_thread(transport)


def drain_count(conversation: Conversation) -> int:
    return sum(1 for frame in conversation.frames_of(FLOW) if frame[8])


def advance_expecting_drain(clock: ManualClock, transport: Any, seconds: float, conversation: Conversation) -> None:
    """Advance the clock and assert that the client repeats the drain."""
    sync_io_thread(transport)
    before = drain_count(conversation)
    advance(clock, transport, seconds)
    assert drain_count(conversation) > before, "the drain was not asked for again"


def partly_filled_receiver(client: Client, peer: Peer, **spec: Any) -> tuple[Any, Any, Link]:
    """Open a receiver that requests five messages and gets three: one accepted, one delivered and one unread."""
    receiver, sink = client.receive(**spec)
    receiver.request(5)
    link = peer.last.receiving_link()
    for _ in range(3):
        peer.last.transfer(link, MESSAGE)
    wait_for(sink, 3)
    receiver.settle(sink.arrivals[:1], ACCEPT)
    sink.arrivals[1].handed_over = True
    return receiver, sink, link


@pytest.mark.rule("IF-18")
@pytest.mark.parametrize(("query", "limit"), [("", 60.0), ("&drain_timeout=5", 5.0)])
def test_drain_timeout_fails_link(silent_peer: Peer, connect: Connect, clock: ManualClock, query: str, limit: float) -> None:
    client = connect(f"{silent_peer.url}?idle_timeout=0{query}", clock=clock)
    receiver, sink, _ = partly_filled_receiver(client, silent_peer)
    draining = DrainThread(receiver)
    silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
    advance_expecting_drain(clock, client.transport, limit - 0.1, silent_peer.last)
    assert silent_peer.last.frames_of(DETACH) == []
    advance(clock, client.transport, 0.5)
    (detach,) = silent_peer.last.wait_for(lambda: silent_peer.last.frames_of(DETACH), "the link was not given up")
    error = draining.wait()
    assert isinstance(error, ConnectionLostError)
    assert "drain_timeout" in str(error)
    assert sink.closings == [error]
    assert detach[1] is True
    assert "no answer to a drain" in str(detach[2])
    assert sent_outcomes(silent_peer.last) == {0: ACCEPTED, 1: FAILED, 2: RELEASED}, "seen: counted; unseen: not (IF-27)"
    assert [frame[6] for frame in silent_peer.last.frames_of(FLOW) if frame[8]] == [2] * drain_count(silent_peer.last), (
        "no credit was added"
    )
    with pytest.raises(ConnectionLostError):
        receiver.drain(None)
    receiver.request(1)
    receiver.settle(sink.arrivals, ACCEPT)
    receiver.close(client.deadline())
    assert client.receive()[0] is not receiver  # the session is still usable


@pytest.mark.rule("IF-18")
def test_transfer_after_drain_timeout_is_not_delivered(silent_peer: Peer, connect: Connect, clock: ManualClock) -> None:
    """The broker is only slow. It sends a message before it receives the detach."""
    client = connect(f"{silent_peer.url}?idle_timeout=0", clock=clock)
    receiver, sink, link = partly_filled_receiver(client, silent_peer)

    def late(conversation: Conversation, frame: Frame) -> None:
        conversation.transfer(link, MESSAGE)
        conversation.send(frame.channel, DETACH, b"\x43", b"\x41")

    silent_peer.on[DETACH] = late
    draining = DrainThread(receiver)
    silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
    advance(clock, client.transport, 61.0)
    assert isinstance(draining.wait(), ConnectionLostError)
    silent_peer.last.wait_for(lambda: silent_peer.last.frames_of(DETACH), "the link was not given up")
    client.session.flush(client.deadline())
    assert len(sink.arrivals) == 3, "nothing is delivered after closed"
    assert sink.faults == []


def test_partial_transfer_extends_drain_timeout(silent_peer: Peer, connect: Connect, clock: ManualClock) -> None:
    """Otherwise a large message on a slow network would be restarted forever."""
    client = connect(f"{silent_peer.url}?idle_timeout=0", clock=clock)
    receiver, sink = client.receive()
    receiver.request(1)
    link = silent_peer.last.receiving_link()
    large = described(0x77, text("x" * 40_000))
    step = len(large) // 4 + 1
    parts = [large[start : start + step] for start in range(0, len(large), step)]
    draining: DrainThread | None = None
    for number, part in enumerate(parts):
        silent_peer.last.transfer(link, part, first=number == 0, more=number < len(parts) - 1)
        if draining is None:
            draining = DrainThread(receiver)
            silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
        if number < len(parts) - 1:
            advance_expecting_drain(clock, client.transport, 0.3, silent_peer.last)  # the client has now read this part
            advance_expecting_drain(clock, client.transport, 50.0, silent_peer.last)
    wait_for(sink, 1)
    assert draining is not None
    assert draining.wait() is None
    assert silent_peer.last.frames_of(DETACH) == []


@pytest.mark.rule("IF-18")
def test_open_transaction_postpones_drain_timeout(silent_peer: Peer, connect: Connect, clock: ManualClock) -> None:
    """A detach could undo or apply work of the transaction, so the link is detached only after the commit."""
    client = connect(f"{silent_peer.url}?idle_timeout=0", clock=clock, transacted=True)
    receiver, _, _ = partly_filled_receiver(client, silent_peer)
    client.session.flush(client.deadline())
    draining = DrainThread(receiver)
    silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
    for _ in range(3):
        advance_expecting_drain(clock, client.transport, 61.0, silent_peer.last)
    assert silent_peer.last.frames_of(DETACH) == []
    client.session.commit(None)
    advance(clock, client.transport, 0.5)
    assert isinstance(draining.wait(), ConnectionLostError)
    silent_peer.last.wait_for(lambda: silent_peer.last.frames_of(DETACH), "the link was not given up")


@pytest.mark.rule("IF-28")
def test_accept_after_detach_rolls_back_commit(peer: Peer, connect: Connect) -> None:
    """The broker has requeued the message, so it would be redelivered after a successful commit."""
    client = connect(peer.url, transacted=True)
    receiver, sink, link = partly_filled_receiver(client, peer)
    client.session.commit(client.deadline())
    peer.last.detach(link, NULL)
    peer.last.wait_for(lambda: sink.closings, "the sink was not told")
    receiver.accept(sink.arrivals[1])
    with pytest.raises(TransactionRolledBackError, match="returned to the broker"):
        client.session.commit(client.deadline())
    client.session.commit(client.deadline())
    discharges = [frame.payload[-1] for frame in peer.last.frames_of(TRANSFER) if b"\x53\x32" in frame.payload]
    assert discharges == [0x42, 0x41, 0x42], "rolled back at the broker too, and the next begins anew"


@pytest.mark.rule("IF-27")
@pytest.mark.parametrize("how", ["receiver", "session"])
def test_close_without_deadline_ends_at_drain_timeout(silent_peer: Peer, connect: Connect, clock: ManualClock, how: str) -> None:
    client = connect(f"{silent_peer.url}?idle_timeout=0", clock=clock)
    receiver, _, _ = partly_filled_receiver(client, silent_peer)
    target = receiver if how == "receiver" else client.session
    closing = threading.Thread(target=target.close, args=(None,), daemon=True)
    closing.start()
    silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
    assert silent_peer.last.frames_of(DETACH) == []
    advance(clock, client.transport, 61.0)
    closing.join(TIMEOUT)
    assert not closing.is_alive()
    silent_peer.last.wait_for(lambda: silent_peer.last.frames_of(DETACH), "no detach")


@pytest.mark.rule("IF-18")
def test_zero_disables_drain_timeout(silent_peer: Peer, connect: Connect, clock: ManualClock) -> None:
    client = connect(f"{silent_peer.url}?idle_timeout=0&drain_timeout=0", clock=clock)
    receiver, _, _ = partly_filled_receiver(client, silent_peer)
    draining = DrainThread(receiver)
    silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
    advance_expecting_drain(clock, client.transport, 100_000.0, silent_peer.last)
    assert silent_peer.last.frames_of(DETACH) == []
    silent_peer.on.clear()  # the peer now answers drains
    advance(clock, client.transport, 0.3)
    assert draining.wait() is None


def test_durable_subscription_survives_drain_timeout(silent_peer: Peer, connect: Connect, clock: ManualClock) -> None:
    client = connect(f"{silent_peer.url}?idle_timeout=0", clock=clock, client_id="me")
    receiver, _, _ = partly_filled_receiver(client, silent_peer, destination=Topic("t"), kind="durable", name="sub")
    draining = DrainThread(receiver)
    silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
    advance(clock, client.transport, 61.0)
    draining.wait()
    (detach,) = silent_peer.last.wait_for(lambda: silent_peer.last.frames_of(DETACH), "the link was not given up")
    assert not detach[1], "to close it would delete the subscription"
    silent_peer.last.wait_for(lambda: not silent_peer.last.links, "no answer")
    client.session.flush(client.deadline())
    client.receive(destination=Topic("t"), kind="durable", name="sub")


# -- through the public API --------------------------------------------------------------------------------------------


@contextmanager
def connected(peer: Peer, clock: ManualClock, query: str = "", *, request_timeout: float = 200.0) -> Iterator[Connection]:
    endpoints = parse_failover_urls(f"{peer.url}?idle_timeout=0&initial_reconnect_delay=0.01{query}", clock=clock)
    with connect_to(endpoints, start=True, request_timeout=request_timeout, options=ConnectionOptions()) as connection:
        yield connection
        peer.on.clear()  # lets the connection close cleanly


class ReceiveThread:
    """Runs `receive` on its own thread."""

    def __init__(self, consumer: Any, timeout: float | None) -> None:
        self.result: Any = "nothing yet"
        self._consumer = consumer
        self._thread = threading.Thread(target=self._run, args=(timeout,), daemon=True)
        self._thread.start()

    def _run(self, timeout: float | None) -> None:
        try:
            message = self._consumer.receive(timeout)
            self.result = None if message is None else message.text
        except Exception as error:
            self.result = error

    def wait(self) -> Any:
        self._thread.join(TIMEOUT)
        assert not self._thread.is_alive()
        return self.result


def wait_for_new_link(peer: Peer, clock: ManualClock, connection: Connection) -> None:
    """Wait for the detach, then advance the clock until the client has attached a new link."""
    conversation = peer.last
    conversation.wait_for(lambda: conversation.frames_of(DETACH), "the link was not given up")
    peer.on.clear()
    link = connection._core.transport  # the attach may need a second attempt
    while len(conversation.frames_of(ATTACH)) < 2 or any(
        receiver.is_missing() for session in link._sessions for receiver in session.receivers
    ):
        advance(clock, connection._core.transport, 0.01)
        time.sleep(0.002)  # lets the peer read the attach before the manual clock times it out


@pytest.mark.rule("IF-18")
def test_consumer_reattaches_after_drain_timeout(silent_peer: Peer, clock: ManualClock, events: list[Event]) -> None:
    with connected(silent_peer, clock) as connection:
        consumer = connection.create_session().create_consumer("q", prefetch=10)
        receiving = ReceiveThread(consumer, 0.0)
        conversation = silent_peer.last
        conversation.wait_for(lambda: drain_count(conversation), "no drain")
        advance(clock, connection._core.transport, 1.5)
        assert receiving.wait() is None, "it is not kept waiting for what may come late; the drain goes on by itself"
        for _ in range(2):
            conversation.transfer(conversation.receiving_link(), MESSAGE)
        conversation.wait_for(lambda: consumer.read_ahead.buffered_messages == 2, "nothing came")
        advance_expecting_drain(clock, connection._core.transport, 0.3, conversation)
        advance(clock, connection._core.transport, 61.0)
        wait_for_new_link(silent_peer, clock, connection)
        receiving = ReceiveThread(consumer, TIMEOUT)
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        assert receiving.wait() == "hello"
        counters = consumer.read_ahead
        assert (counters.fetched, counters.delivered, counters.released, counters.buffered_messages) == (3, 1, 2, 0)
        assert connection._core.failure is None
    assert [event.name for event in events if event.name in ("receiver_lost", "link_lost")] == ["receiver_lost"]
    assert sent_outcomes(conversation) == {0: RELEASED, 1: RELEASED, 2: ACCEPTED}


@pytest.mark.rule("IF-18")
def test_consumer_without_prefetch_reattaches_after_drain_timeout(silent_peer: Peer, clock: ManualClock) -> None:
    with connected(silent_peer, clock) as connection:
        consumer = connection.create_session().create_consumer("q", prefetch=0)
        receiving = ReceiveThread(consumer, 0.0)
        conversation = silent_peer.last
        conversation.wait_for(lambda: drain_count(conversation), "no drain")
        advance(clock, connection._core.transport, 61.0)
        assert receiving.wait() is None
        wait_for_new_link(silent_peer, clock, connection)
        receiving = ReceiveThread(consumer, TIMEOUT)
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        assert receiving.wait() == "hello"


@pytest.mark.rule("IF-18")
def test_request_timeout_ends_receive_before_drain_timeout(silent_peer: Peer, clock: ManualClock) -> None:
    """`request_timeout` limits the call, and `drain_timeout` limits the link. The next receive continues on a new link."""
    with connected(silent_peer, clock, request_timeout=30.0) as connection:
        consumer = connection.create_session().create_consumer("q", prefetch=0)
        receiving = ReceiveThread(consumer, 0.0)
        conversation = silent_peer.last
        conversation.wait_for(lambda: drain_count(conversation), "no drain")
        advance_expecting_drain(clock, connection._core.transport, 31.0, conversation)
        assert isinstance(receiving.wait(), RequestTimeoutError)
        assert conversation.frames_of(DETACH) == []
        receiving = ReceiveThread(consumer, None)
        advance(clock, connection._core.transport, 29.5)
        wait_for_new_link(silent_peer, clock, connection)
        connection._core.background.call(lambda: None)  # waits for the cleanup after the abandoned receive
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        assert receiving.wait() == "hello"


@pytest.mark.rule("IF-18")
def test_drain_timeout_without_reconnect_suggests_new_consumer(silent_peer: Peer, clock: ManualClock) -> None:
    with connected(silent_peer, clock, "&reconnect=no") as connection:
        session = connection.create_session()
        consumer = session.create_consumer("q", prefetch=0)
        receiving = ReceiveThread(consumer, 0.0)
        silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
        advance(clock, connection._core.transport, 61.0)
        error = receiving.wait()
        assert isinstance(error, ConnectionLostError)
        assert "create the consumer again" in str(error)
        assert isinstance(ReceiveThread(consumer, 1.0).wait(), ConnectionLostError)
        silent_peer.on.clear()
        consumer.close()
        again = session.create_consumer("q", prefetch=0)
        receiving = ReceiveThread(again, TIMEOUT)
        silent_peer.last.transfer(silent_peer.last.receiving_link(), MESSAGE)
        assert receiving.wait() == "hello"


@pytest.mark.rule("RA-7")
def test_browser_raises_on_drain_timeout(silent_peer: Peer, clock: ManualClock) -> None:
    with connected(silent_peer, clock) as connection:
        browser = connection.create_session().create_browser("q")
        failed: list[Exception] = []

        def browse() -> None:
            try:
                list(browser)
            except ConnectionLostError as error:
                failed.append(error)

        browsing = threading.Thread(target=browse, daemon=True)
        browsing.start()
        silent_peer.last.wait_for(lambda: drain_count(silent_peer.last), "no drain")
        advance(clock, connection._core.transport, 61.0)
        browsing.join(TIMEOUT)
        assert len(failed) == 1


@pytest.mark.rule("IF-18")
def test_drain_timeout_counts_delivered_message_as_failed(silent_peer: Peer, clock: ManualClock, events: list[Event]) -> None:
    """A late acknowledge of that message does not affect other messages."""
    with connected(silent_peer, clock) as connection:
        consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer("q", prefetch=2)
        conversation = silent_peer.last
        consumer._core.intake.request_window()  # as `receive` would
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        message = consumer.receive(TIMEOUT)
        assert message is not None
        receiving = ReceiveThread(consumer, 0.0)
        conversation.wait_for(lambda: drain_count(conversation), "no drain")
        advance(clock, connection._core.transport, 1.5)
        receiving.wait()
        advance(clock, connection._core.transport, 61.0)
        wait_for_new_link(silent_peer, clock, connection)
        consumer._core.intake.request_window()
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        conversation.wait_for(lambda: consumer.read_ahead.buffered_messages == 1, "nothing came")
        message.acknowledge()
    assert sent_outcomes(conversation) == {0: FAILED, 1: RELEASED}
    assert [event.name for event in events if event.name == "stale_acknowledge"] == ["stale_acknowledge"]
