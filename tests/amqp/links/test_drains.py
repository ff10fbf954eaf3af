"""Tests the drain timeout: the link is detached, its messages are returned, and a new link replaces it (IF-18)."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, events
from jmsclient.destination import Topic
from jmsclient.errors import ConnectionLostError, RequestTimeoutError, TransactionRolledBackError
from jmsclient.jms.connection import Connection, connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT
from jmsclient.transport.registry import parse_failover_urls
from jmsclient_amqp.primitives import NULL, Described, described, text
from tests.support.amqp.peer import ATTACH, DETACH, DISPOSITION, FLOW, TRANSFER, Conversation, Frame, Link, Peer, credited
from tests.support.amqp.transport import Client, wait_for
from tests.support.waiting import TIMEOUT

Connect = Callable[..., Client]
MESSAGE = described(0x77, text("hello"))
ACCEPTED = Described(0x24, [])
RELEASED = Described(0x26, [])
FAILED = Described(0x27, [True, False])


@pytest.fixture
def silent(peer: Peer) -> Peer:
    """A peer that never answers a drain."""
    peer.on[FLOW] = credited
    return peer


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


def told(conversation: Conversation) -> dict[int, Any]:
    """Return the outcome that the client sent for each delivery number."""
    found: dict[int, Any] = {}
    for frame in conversation.heard(DISPOSITION):
        if frame[0]:
            found |= dict.fromkeys(range(frame[1], (frame[1] if frame[2] is None else frame[2]) + 1), frame[4])
    return found


class Draining:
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

    def ended(self) -> BaseException | None:
        self._thread.join(TIMEOUT)
        assert not self._thread.is_alive()
        return self.error


def looked(transport: Any) -> None:
    """Wait until the I/O thread has checked its timers and the peer has received the resulting frames."""
    present = transport.present if hasattr(transport, "present") else transport
    # Two calls are needed, because the loop runs queued calls first, then checks its timers, and then sends frames.
    for _ in range(2):
        present.context.loop.call(present.context.barrier, None, "a look at the clock")


def passed(clock: ManualClock, transport: Any, seconds: float) -> None:
    """Advance the clock and wait until the I/O thread has checked its timers."""
    clock.advance(seconds)
    looked(transport)


def drains(conversation: Conversation) -> int:
    return sum(1 for frame in conversation.heard(FLOW) if frame[8])


def waited(clock: ManualClock, transport: Any, seconds: float, conversation: Conversation) -> None:
    """Advance the clock and assert that the client repeats the drain."""
    looked(transport)
    before = drains(conversation)
    passed(clock, transport, seconds)
    assert drains(conversation) > before, "the drain was not asked for again"


def half_taken(client: Client, peer: Peer, **spec: Any) -> tuple[Any, Any, Link]:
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


@pytest.mark.parametrize(("query", "limit"), [("", 60.0), ("&drain_timeout=5", 5.0)])
def test_if_18_drain_timeout_fails_link(silent: Peer, connect: Connect, clock: ManualClock, query: str, limit: float) -> None:
    client = connect(f"{silent.url}?idle_timeout=0{query}", clock=clock)
    receiver, sink, _ = half_taken(client, silent)
    draining = Draining(receiver)
    silent.last.wait_for(lambda: drains(silent.last), "no drain")
    waited(clock, client.transport, limit - 0.1, silent.last)
    assert silent.last.heard(DETACH) == []
    passed(clock, client.transport, 0.5)
    (detach,) = silent.last.wait_for(lambda: silent.last.heard(DETACH), "the link was not given up")
    error = draining.ended()
    assert isinstance(error, ConnectionLostError)
    assert "drain_timeout" in str(error)
    assert sink.closings == [error]
    assert detach[1] is True
    assert "no answer to a drain" in str(detach[2])
    assert told(silent.last) == {0: ACCEPTED, 1: FAILED, 2: RELEASED}, "seen: counted; unseen: not (IF-27)"
    assert [frame[6] for frame in silent.last.heard(FLOW) if frame[8]] == [2] * drains(silent.last), "no credit was added"
    with pytest.raises(ConnectionLostError):
        receiver.drain(None)
    receiver.request(1)
    receiver.settle(sink.arrivals, ACCEPT)
    receiver.close(client.deadline())
    assert client.receive()[0] is not receiver  # the session is still usable


def test_if_18_transfer_after_drain_timeout_is_not_delivered(silent: Peer, connect: Connect, clock: ManualClock) -> None:
    """The broker is only slow. It sends a message before it receives the detach."""
    client = connect(f"{silent.url}?idle_timeout=0", clock=clock)
    receiver, sink, link = half_taken(client, silent)

    def late(conversation: Conversation, frame: Frame) -> None:
        conversation.transfer(link, MESSAGE)
        conversation.send(frame.channel, DETACH, b"\x43", b"\x41")

    silent.on[DETACH] = late
    draining = Draining(receiver)
    silent.last.wait_for(lambda: drains(silent.last), "no drain")
    passed(clock, client.transport, 61.0)
    assert isinstance(draining.ended(), ConnectionLostError)
    silent.last.wait_for(lambda: silent.last.heard(DETACH), "the link was not given up")
    client.session.flush(client.deadline())
    assert len(sink.arrivals) == 3, "nothing is delivered after closed"
    assert sink.faults == []


def test_partial_transfer_extends_drain_timeout(silent: Peer, connect: Connect, clock: ManualClock) -> None:
    """Otherwise a large message on a slow network would be restarted forever."""
    client = connect(f"{silent.url}?idle_timeout=0", clock=clock)
    receiver, sink = client.receive()
    receiver.request(1)
    link = silent.last.receiving_link()
    large = described(0x77, text("x" * 40_000))
    step = len(large) // 4 + 1
    parts = [large[start : start + step] for start in range(0, len(large), step)]
    draining: Draining | None = None
    for number, part in enumerate(parts):
        silent.last.transfer(link, part, first=number == 0, more=number < len(parts) - 1)
        if draining is None:
            draining = Draining(receiver)
            silent.last.wait_for(lambda: drains(silent.last), "no drain")
        if number < len(parts) - 1:
            waited(clock, client.transport, 0.3, silent.last)  # the client has now read this part
            waited(clock, client.transport, 50.0, silent.last)
    wait_for(sink, 1)
    assert draining is not None
    assert draining.ended() is None
    assert silent.last.heard(DETACH) == []


def test_if_18_open_transaction_postpones_drain_timeout(silent: Peer, connect: Connect, clock: ManualClock) -> None:
    """A detach could undo or apply work of the transaction, so the link is detached only after the commit."""
    client = connect(f"{silent.url}?idle_timeout=0", clock=clock, transacted=True)
    receiver, _, _ = half_taken(client, silent)
    client.session.flush(client.deadline())
    draining = Draining(receiver)
    silent.last.wait_for(lambda: drains(silent.last), "no drain")
    for _ in range(3):
        waited(clock, client.transport, 61.0, silent.last)
    assert silent.last.heard(DETACH) == []
    client.session.commit(None)
    passed(clock, client.transport, 0.5)
    assert isinstance(draining.ended(), ConnectionLostError)
    silent.last.wait_for(lambda: silent.last.heard(DETACH), "the link was not given up")


def test_if_28_accept_after_detach_rolls_back_commit(peer: Peer, connect: Connect) -> None:
    """The broker has requeued the message, so it would be redelivered after a successful commit."""
    client = connect(peer.url, transacted=True)
    receiver, sink, link = half_taken(client, peer)
    client.session.commit(client.deadline())
    peer.last.detach(link, NULL)
    peer.last.wait_for(lambda: sink.closings, "the sink was not told")
    receiver.accept(sink.arrivals[1])
    with pytest.raises(TransactionRolledBackError, match="returned to the broker"):
        client.session.commit(client.deadline())
    client.session.commit(client.deadline())
    discharges = [one.payload[-1] for one in peer.last.heard(TRANSFER) if b"\x53\x32" in one.payload]
    assert discharges == [0x42, 0x41, 0x42], "rolled back at the broker too, and the next begins anew"


@pytest.mark.parametrize("how", ["receiver", "session"])
def test_if_27_close_without_deadline_ends_at_drain_timeout(silent: Peer, connect: Connect, clock: ManualClock, how: str) -> None:
    client = connect(f"{silent.url}?idle_timeout=0", clock=clock)
    receiver, _, _ = half_taken(client, silent)
    one = receiver if how == "receiver" else client.session
    closing = threading.Thread(target=one.close, args=(None,), daemon=True)
    closing.start()
    silent.last.wait_for(lambda: drains(silent.last), "no drain")
    assert silent.last.heard(DETACH) == []
    passed(clock, client.transport, 61.0)
    closing.join(TIMEOUT)
    assert not closing.is_alive()
    silent.last.wait_for(lambda: silent.last.heard(DETACH), "no detach")


def test_if_18_zero_disables_drain_timeout(silent: Peer, connect: Connect, clock: ManualClock) -> None:
    client = connect(f"{silent.url}?idle_timeout=0&drain_timeout=0", clock=clock)
    receiver, _, _ = half_taken(client, silent)
    draining = Draining(receiver)
    silent.last.wait_for(lambda: drains(silent.last), "no drain")
    waited(clock, client.transport, 100_000.0, silent.last)
    assert silent.last.heard(DETACH) == []
    silent.on.clear()  # the peer now answers drains
    passed(clock, client.transport, 0.3)
    assert draining.ended() is None


def test_durable_subscription_survives_drain_timeout(silent: Peer, connect: Connect, clock: ManualClock) -> None:
    client = connect(f"{silent.url}?idle_timeout=0", clock=clock, client_id="me")
    receiver, _, _ = half_taken(client, silent, destination=Topic("t"), kind="durable", name="sub")
    draining = Draining(receiver)
    silent.last.wait_for(lambda: drains(silent.last), "no drain")
    passed(clock, client.transport, 61.0)
    draining.ended()
    (detach,) = silent.last.wait_for(lambda: silent.last.heard(DETACH), "the link was not given up")
    assert not detach[1], "to close it would delete the subscription"
    silent.last.wait_for(lambda: not silent.last.links, "no answer")
    client.session.flush(client.deadline())
    client.receive(destination=Topic("t"), kind="durable", name="sub")


# -- through the public API --------------------------------------------------------------------------------------------


@contextmanager
def connected(peer: Peer, clock: ManualClock, query: str = "", *, request_timeout: float = 200.0) -> Iterator[Connection]:
    places = parse_failover_urls(f"{peer.url}?idle_timeout=0&initial_reconnect_delay=0.01{query}", clock=clock)
    with connect_to(places, start=True, request_timeout=request_timeout, options=ConnectionOptions()) as connection:
        yield connection
        peer.on.clear()  # lets the connection close cleanly


class Receiving:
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

    def ended(self) -> Any:
        self._thread.join(TIMEOUT)
        assert not self._thread.is_alive()
        return self.result


def another_link(peer: Peer, clock: ManualClock, connection: Connection) -> None:
    """Wait for the detach, then advance the clock until the client has attached a new link."""
    conversation = peer.last
    conversation.wait_for(lambda: conversation.heard(DETACH), "the link was not given up")
    peer.on.clear()
    link = connection._core.transport  # the attach may need a second attempt
    while len(conversation.heard(ATTACH)) < 2 or any(one.is_missing() for session in link._sessions for one in session.receivers):
        passed(clock, connection._core.transport, 0.01)
        time.sleep(0.002)  # lets the peer read the attach before the manual clock times it out


def test_if_18_consumer_reattaches_after_drain_timeout(silent: Peer, clock: ManualClock, heard: list[events.Event]) -> None:
    with connected(silent, clock) as connection:
        consumer = connection.create_session().create_consumer("q", prefetch=10)
        receiving = Receiving(consumer, 0.0)
        conversation = silent.last
        conversation.wait_for(lambda: drains(conversation), "no drain")
        passed(clock, connection._core.transport, 1.5)
        assert receiving.ended() is None, "it is not kept waiting for what may come late; the drain goes on by itself"
        for _ in range(2):
            conversation.transfer(conversation.receiving_link(), MESSAGE)
        conversation.wait_for(lambda: consumer.read_ahead.buffered_messages == 2, "nothing came")
        waited(clock, connection._core.transport, 0.3, conversation)
        passed(clock, connection._core.transport, 61.0)
        another_link(silent, clock, connection)
        receiving = Receiving(consumer, TIMEOUT)
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        assert receiving.ended() == "hello"
        figures = consumer.read_ahead
        assert (figures.fetched, figures.delivered, figures.released, figures.buffered_messages) == (3, 1, 2, 0)
        assert connection._core.failure is None
    assert [event.name for event in heard if event.name in ("receiver_lost", "link_lost")] == ["receiver_lost"]
    assert told(conversation) == {0: RELEASED, 1: RELEASED, 2: ACCEPTED}


def test_if_18_consumer_without_prefetch_reattaches_after_drain_timeout(silent: Peer, clock: ManualClock) -> None:
    with connected(silent, clock) as connection:
        consumer = connection.create_session().create_consumer("q", prefetch=0)
        receiving = Receiving(consumer, 0.0)
        conversation = silent.last
        conversation.wait_for(lambda: drains(conversation), "no drain")
        passed(clock, connection._core.transport, 61.0)
        assert receiving.ended() is None
        another_link(silent, clock, connection)
        receiving = Receiving(consumer, TIMEOUT)
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        assert receiving.ended() == "hello"


def test_if_18_request_timeout_ends_receive_before_drain_timeout(silent: Peer, clock: ManualClock) -> None:
    """`request_timeout` limits the call, and `drain_timeout` limits the link. The next receive continues on a new link."""
    with connected(silent, clock, request_timeout=30.0) as connection:
        consumer = connection.create_session().create_consumer("q", prefetch=0)
        receiving = Receiving(consumer, 0.0)
        conversation = silent.last
        conversation.wait_for(lambda: drains(conversation), "no drain")
        waited(clock, connection._core.transport, 31.0, conversation)
        assert isinstance(receiving.ended(), RequestTimeoutError)
        assert conversation.heard(DETACH) == []
        receiving = Receiving(consumer, None)
        passed(clock, connection._core.transport, 29.5)
        another_link(silent, clock, connection)
        connection._core.background.call(lambda: None)  # waits for the cleanup after the abandoned receive
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        assert receiving.ended() == "hello"


def test_if_18_drain_timeout_without_reconnect_suggests_new_consumer(silent: Peer, clock: ManualClock) -> None:
    with connected(silent, clock, "&reconnect=no") as connection:
        session = connection.create_session()
        consumer = session.create_consumer("q", prefetch=0)
        receiving = Receiving(consumer, 0.0)
        silent.last.wait_for(lambda: drains(silent.last), "no drain")
        passed(clock, connection._core.transport, 61.0)
        error = receiving.ended()
        assert isinstance(error, ConnectionLostError)
        assert "create the consumer again" in str(error)
        assert isinstance(Receiving(consumer, 1.0).ended(), ConnectionLostError)
        silent.on.clear()
        consumer.close()
        again = session.create_consumer("q", prefetch=0)
        receiving = Receiving(again, TIMEOUT)
        silent.last.transfer(silent.last.receiving_link(), MESSAGE)
        assert receiving.ended() == "hello"


def test_ra_7_browser_raises_on_drain_timeout(silent: Peer, clock: ManualClock) -> None:
    with connected(silent, clock) as connection:
        browser = connection.create_session().create_browser("q")
        failed: list[Exception] = []

        def browse() -> None:
            try:
                list(browser)
            except ConnectionLostError as error:
                failed.append(error)

        browsing = threading.Thread(target=browse, daemon=True)
        browsing.start()
        silent.last.wait_for(lambda: drains(silent.last), "no drain")
        passed(clock, connection._core.transport, 61.0)
        browsing.join(TIMEOUT)
        assert len(failed) == 1


def test_if_18_drain_timeout_counts_delivered_message_as_failed(
    silent: Peer, clock: ManualClock, heard: list[events.Event]
) -> None:
    """A late acknowledge of that message does not affect other messages."""
    with connected(silent, clock) as connection:
        consumer = connection.create_session(AcknowledgeMode.CLIENT).create_consumer("q", prefetch=2)
        conversation = silent.last
        consumer._core.intake.request_window()  # as `receive` would
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        message = consumer.receive(TIMEOUT)
        assert message is not None
        receiving = Receiving(consumer, 0.0)
        conversation.wait_for(lambda: drains(conversation), "no drain")
        passed(clock, connection._core.transport, 1.5)
        receiving.ended()
        passed(clock, connection._core.transport, 61.0)
        another_link(silent, clock, connection)
        consumer._core.intake.request_window()
        conversation.transfer(conversation.receiving_link(), MESSAGE)
        conversation.wait_for(lambda: consumer.read_ahead.buffered_messages == 1, "nothing came")
        message.acknowledge()
    assert told(conversation) == {0: FAILED, 1: RELEASED}
    assert [event.name for event in heard if event.name == "stale_acknowledge"] == ["stale_acknowledge"]
