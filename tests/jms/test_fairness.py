"""Messages that a busy or idle consumer has not started remain available to other consumers (RA-13, IF-16, IF-17)."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from jmsclient import Connection, ConsumerOptions, Message
from tests.support.jms import fill
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]


class BlockingListener:
    """A listener that blocks on message `m1` until `proceed` is set."""

    def __init__(self) -> None:
        self.proceed = threading.Event()
        self.began = threading.Event()
        self.done: list[str | None] = []

    def __call__(self, message: Message) -> None:
        if message.text == "m1":
            self.began.set()
            assert self.proceed.wait(30)
        self.done.append(message.text)


@pytest.fixture
def blocking_listener() -> Any:
    blocking_listener = BlockingListener()
    yield blocking_listener
    blocking_listener.proceed.set()


def test_busy_consumer_holds_no_second_message(connection: Connection, put: Put, blocking_listener: BlockingListener) -> None:
    """Two listeners without prefetch share the queue, and a third joins later."""
    consumers = [connection.create_session().create_consumer("Q", listener=blocking_listener, prefetch=0) for _ in range(2)]
    put("m1")
    assert blocking_listener.began.wait(20)
    put("m2", "m3")
    wait_until(lambda: sorted(map(str, blocking_listener.done)) == ["m2", "m3"])
    consumers.append(connection.create_session().create_consumer("Q", listener=blocking_listener, prefetch=0))
    put("m4")
    wait_until(lambda: "m4" in blocking_listener.done)
    if connection.capabilities.administration:
        assert connection.administration.statistics("Q").messages_pending == 1
    assert sum(consumer.read_ahead.buffered_messages for consumer in consumers) == 0
    blocking_listener.proceed.set()
    wait_until(lambda: "m1" in blocking_listener.done)


def test_read_ahead_of_one_buffers_one_message_behind_busy_listener(
    connection: Connection, put: Put, blocking_listener: BlockingListener
) -> None:
    options = ConsumerOptions(read_ahead_messages=1)
    consumer = connection.create_session().create_consumer(
        "queue:///Q?readAheadAllowed=YES", listener=blocking_listener, options=options
    )
    put("m1", persistent=False)
    assert blocking_listener.began.wait(20)
    put("m2", "m3", "m4", persistent=False)
    other = connection.create_session().create_consumer("Q", prefetch=0)
    messages = [other.receive(10), other.receive(10), other.receive(0)]
    assert [message and message.text for message in messages] == ["m3", "m4", None]
    assert consumer.read_ahead.buffered_messages == 1
    blocking_listener.proceed.set()
    wait_until(lambda: blocking_listener.done == ["m1", "m2"])


@pytest.mark.rule("RA-13")
def test_idle_consumer_releases_prefetched_messages(connection: Connection, put: Put) -> None:
    put("m2", "m3")
    hoarding = connection.create_session().create_consumer("Q", options=ConsumerOptions(idle_timeout=0.2))
    fill(hoarding, 2)
    other = connection.create_session().create_consumer("Q")
    first = other.receive(5)
    assert first is not None
    assert (first.text, first.delivery_count) == ("m2", 1)


@pytest.mark.rule("RA-13")
@pytest.mark.parametrize("before", [None, 0.0, 0.01], ids=["only created", "looked", "waited"])
def test_consumer_that_is_not_receiving_does_not_prefetch(connection: Connection, put: Put, before: float | None) -> None:
    """Otherwise an unused consumer would buffer the next message, and a waiting consumer would get it only after
    the idle timeout.
    """
    idle = connection.create_session().create_consumer("Q")
    if before is not None:
        assert idle.receive(before) is None
    put("m1", "m2", "m3")
    other = connection.create_session().create_consumer("Q")
    messages = [other.receive(10) for _ in range(3)]
    assert [(message.text, message.delivery_count) for message in messages if message] == [("m1", 1), ("m2", 1), ("m3", 1)]


@pytest.mark.rule("RA-13")
def test_prefetch_continues_between_receives_and_stops_when_listener_is_removed(connection: Connection, put: Put) -> None:
    consumer = connection.create_session().create_consumer("Q", prefetch=3)
    put("m1", "m2")
    assert consumer.receive(10) is not None
    wait_until(lambda: consumer.read_ahead.buffered_messages == 1)
    received: list[str | None] = []
    consumer.listener = lambda message: received.append(message.text)
    wait_until(lambda: received == ["m2"])
    consumer.listener = None
    wait_until(lambda: not consumer._core.intake.holds_messages)
    put("m3")
    message = connection.create_session().create_consumer("Q").receive(10)
    assert message is not None
    assert message.text == "m3"
