"""Tests a broker that refuses a link by closing the whole connection (IF-26, IF-27).

The client must not repeat that attach, because each attempt would close another connection. Artemis behaves like this for a shared
subscription that is in use with another selector (Jakarta Messaging 4.11.2).
"""

from __future__ import annotations

import logging
import secrets
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient import Connection, events
from jmsclient.errors import ConnectionLostError, IllegalStateError, InvalidDestinationError, JmsClientError
from jmsclient.transport.openings import OpeningLostError, caused_disconnect
from jmsclient_amqp.primitives import described, encode_list, symbol, text
from tests.support.amqp.peer import ATTACH, CLOSE, Conversation, Frame, Peer, answer, attach
from tests.support.amqp.transport import Client
from tests.support.waiting import TIMEOUT, wait_until

Connect = Callable[..., Client]
FAST = "initial_reconnect_delay=0.01&max_reconnect_delay=0.05"


def error(name: str) -> bytes:
    return described(0x1D, encode_list([symbol(name), text("no such thing here")]))


def address(frame: Frame) -> str:
    return str((frame[5] if frame[2] else frame[6]).value[0])


def attach_counts(peer: Peer) -> Counter[str]:
    """Return the number of attach frames for each address, over all connections."""
    return Counter(address(frame) for conversation in peer.conversations for frame in conversation.frames_of(ATTACH))


def closing(name: str, *unwanted: str) -> Callable[[Conversation, Frame], None]:
    """Return an attach handler that closes the connection with the condition `name` for these addresses."""

    def answered(conversation: Conversation, frame: Frame) -> None:
        if address(frame) in unwanted:
            conversation.send(0, CLOSE, error(name))
        else:
            attach(conversation, frame)

    return answered


@pytest.fixture
def connection(peer: Peer) -> Iterator[Connection]:
    with jmsclient.connect(f"{peer.url}?{FAST}", request_timeout=TIMEOUT) as connection:
        yield connection


@pytest.fixture
def event_names() -> Iterator[list[str]]:
    names: list[str] = []
    unsubscribe = events.subscribe(lambda event: names.append(event.name) if event.area == "connection" else None)
    yield names
    unsubscribe()


# -- through the transport ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "raised"),
    [
        ("amqp:internal-error", IllegalStateError),
        ("amqp:illegal-state", IllegalStateError),
        ("amqp:resource-locked", IllegalStateError),
        ("amqp:not-found", InvalidDestinationError),
        ("amqp:connection:forced", ConnectionLostError),
    ],
)
@pytest.mark.parametrize("role", ["receiver", "sender"])
def test_close_during_only_pending_attach_raises_mapped_error(
    peer: Peer, connect: Connect, name: str, raised: type[Exception], role: str
) -> None:
    client = connect(peer.url)
    peer.on[ATTACH] = closing(name, "q")
    with pytest.raises(raised) as caught:
        client.receive() if role == "receiver" else client.send("x")
    assert caused_disconnect(caught.value) is (raised is not ConnectionLostError)
    assert not isinstance(caught.value, OpeningLostError)


def test_session_end_during_attach_raises_and_keeps_connection(peer: Peer, connect: Connect) -> None:
    client = connect(peer.url)
    peer.on[ATTACH] = lambda conversation, frame: conversation.end(frame.channel, error("amqp:internal-error"))
    with pytest.raises(IllegalStateError) as caught:
        client.receive()
    assert caused_disconnect(caught.value)
    assert client.listener.losses == []


# -- through the public API --------------------------------------------------------------------------------------------


def test_refused_attach_is_not_retried_and_other_links_recover(peer: Peer, connection: Connection, event_names: list[str]) -> None:
    session = connection.create_session()
    consumer = session.create_consumer("good")
    peer.on[ATTACH] = closing("amqp:internal-error", "bad")
    with pytest.raises(IllegalStateError, match="no such thing here"):
        connection.create_session().create_consumer("bad")
    session.create_producer("r").send("x")
    assert consumer.receive(0) is None
    assert attach_counts(peer) == {"good": 2, "bad": 1, "r": 1}
    assert event_names == ["link_lost", "link_back"]


def test_concurrent_attaches_are_retried_individually_after_close(peer: Peer, connection: Connection) -> None:
    names = ["a", "bad", "c"]
    sessions = {name: connection.create_session() for name in names}
    together = threading.Event()

    def all_at_once(conversation: Conversation, frame: Frame) -> None:
        if len(conversation.frames_of(ATTACH)) == len(names):
            peer.on[ATTACH] = closing("amqp:internal-error", "bad")
            together.set()
            conversation.send(0, CLOSE, error("amqp:internal-error"))

    peer.on[ATTACH] = all_at_once
    results: dict[str, Any] = {}

    def create(name: str) -> None:
        try:
            results[name] = sessions[name].create_consumer(name)
        except JmsClientError as failure:
            results[name] = failure

    threads = [threading.Thread(target=create, args=(name,)) for name in names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(TIMEOUT)
    assert together.is_set()
    assert isinstance(results["bad"], IllegalStateError), results
    assert not isinstance(results["a"], Exception), results
    assert not isinstance(results["c"], Exception), results
    assert [results[name].receive(0) for name in ("a", "c")] == [None, None]
    connection.create_session()  # waits for the reconnect
    assert attach_counts(peer)["bad"] == 2  # once with the other attaches, and once alone
    assert len(peer.conversations) == 3
    assert {address(frame) for frame in peer.last.frames_of(ATTACH)} == {"a", "c"}


@pytest.mark.parametrize("how", ["cut", "amqp:connection:forced"])
def test_attach_is_retried_after_ordinary_connection_loss(peer: Peer, connection: Connection, how: str) -> None:
    session = connection.create_session()

    def breaks(conversation: Conversation, frame: Frame) -> None:
        peer.on[ATTACH] = answer
        if how == "cut":
            conversation.socket.shutdown(2)
        else:
            conversation.send(0, CLOSE, error(how))

    peer.on[ATTACH] = breaks
    assert session.create_consumer("q").receive(0) is None
    assert attach_counts(peer) == {"q": 2}


def test_refusal_on_reconnect_fails_only_that_consumer(peer: Peer, connection: Connection, event_names: list[str]) -> None:
    session = connection.create_session()
    good, bad = session.create_consumer("good"), session.create_consumer("bad")
    other = connection.create_session().create_consumer("other")
    peer.on[ATTACH] = closing("amqp:internal-error", "bad")
    peer.last.socket.shutdown(2)
    with pytest.raises(IllegalStateError, match="no such thing here"):
        bad.receive(TIMEOUT)
    assert (good.receive(0), other.receive(0)) == (None, None)
    assert attach_counts(peer)["bad"] == 2
    assert event_names.count("receiver_refused") == event_names.count("link_lost") == 1


def test_worker_stops_when_trigger_is_refused_on_reconnect(peer: Peer, caplog: pytest.LogCaptureFixture) -> None:
    """Otherwise the refused trigger would keep closing the connection that the other triggers use."""
    caplog.set_level(logging.INFO, "jmsclient.worker")
    worker = jmsclient.Worker(f"{peer.url}?{FAST}")
    for name in ("good", "bad"):
        worker.trigger(name)(lambda: None)
    reports: list[Any] = []
    running = threading.Thread(target=lambda: reports.append(worker.run()))
    running.start()
    wait_until(lambda: attach_counts(peer) == {"good": 1, "bad": 1} and "runs good" in caplog.text)  # the worker has started
    peer.on[ATTACH] = closing("amqp:internal-error", "bad")
    peer.last.socket.shutdown(2)
    running.join(TIMEOUT)
    assert [type(failure) for failure in reports[0].errors] == [IllegalStateError]
    assert attach_counts(peer)["bad"] == 2


def test_refused_coordinator_raises_unsupported_feature(peer: Peer, connection: Connection) -> None:
    peer.on[ATTACH] = lambda conversation, _: conversation.send(0, CLOSE, error("amqp:not-implemented"))
    with pytest.raises(jmsclient.UnsupportedFeatureError):
        connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED)


# -- real brokers ------------------------------------------------------------------------------------------------------


@pytest.mark.real
@pytest.mark.timeout(300)
@pytest.mark.parametrize("broker", ["artemis", "broker_j"])
def test_shared_subscription_selector_conflict_fails_only_new_consumer(
    request: pytest.FixtureRequest, broker: str, event_names: list[str]
) -> None:
    url, name, topic = request.getfixturevalue(f"{broker}_url"), f"s{secrets.token_hex(4)}", "topic:///topic.1"
    with jmsclient.connect(url) as connection, jmsclient.connect(url) as other:
        first = other.create_session().create_shared_consumer(topic, name, "x = 1")
        session = connection.create_session()
        consumer = session.create_consumer(f"queue:///live.{name}")
        with pytest.raises(IllegalStateError):
            connection.create_session().create_shared_consumer(topic, name, "x = 2")
        sent = session.create_producer(f"queue:///live.{name}").send("x")
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.message_id == sent
        other.create_session().create_producer(topic).send("y", properties={"x": 1})
        assert first.receive(TIMEOUT) is not None
    assert event_names.count("link_lost") == (1 if broker == "artemis" else 0)
