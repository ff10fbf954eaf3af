"""Tests that large messages cannot flood a client that granted credit for many small messages (RA-9)."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from typing import Any

import pytest

import jmsclient
from jmsclient import Connection, MessageConsumer
from jmsclient.jms.receiving.browser_core import FIRST_PAGE_SIZE, MAX_PAGE_SIZE, PAGE_GROWTH
from jmsclient_amqp.engine.connection import INCOMING_WINDOW
from jmsclient_amqp.primitives import NULL, binary, described, text, uint
from tests.support.amqp.peer import BEGIN, FALSE, FLOW, TRANSFER, TRUE, Conversation, Frame, Link, Peer
from tests.support.amqp.peer import answer as plain_answer
from tests.support.waiting import TIMEOUT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]  # the first test may have to download the broker
MIB = 1 << 20
FRAME_SIZE = 16384
WINDOW_BYTES = 8 * MIB
MAX_IN_FLIGHT_BYTES = INCOMING_WINDOW * FRAME_SIZE
MAX_BUFFERED_BYTES = 2 * WINDOW_BYTES + MAX_IN_FLIGHT_BYTES
TAKEN = "?readAheadAllowed=yes"


class Flood:
    """Makes the peer send as much as link credit and session window allow before it reads the next frame."""

    def __init__(self, peer: Peer, sizes: list[int]) -> None:
        self._sizes = sizes
        self._window = 0
        self._frames = 0
        self.sent = 0
        self.burst_sizes: list[int] = []
        """The number of bytes sent in each burst."""
        peer.on[BEGIN] = self._begin
        peer.on[FLOW] = self._flow

    def _begin(self, conversation: Conversation, frame: Frame) -> None:
        self._window = frame[2]
        plain_answer(conversation, frame)

    def _flow(self, conversation: Conversation, frame: Frame) -> None:
        self._window = frame[0] + frame[1] - self._frames if frame[0] is not None else frame[1]
        link = conversation.links.get((frame.channel, frame[4]))
        if link is None:
            return
        assert frame[6] < 1 << 20, "a credit below zero went out as a very large one"
        link.limit = frame[5] + frame[6]
        bytes_before = sum(self._sizes[: self.sent])
        while link.credit > 0 and self._window > 0 and self.sent < len(self._sizes):
            self._send(conversation, link, self._sizes[self.sent])
        self.burst_sizes.append(sum(self._sizes[: self.sent]) - bytes_before)
        if not frame[8] or not link.credit or self.sent == len(self._sizes):  # otherwise the drain is not complete yet
            plain_answer(conversation, frame)

    def _send(self, conversation: Conversation, link: Link, size: int) -> None:
        """Send one message in as many frames as it needs. The last message of a burst may exceed the session window."""
        number, self.sent = self.sent, self.sent + 1
        link.sent += 1
        body = described(0x77, text(f"{number}:" + "x" * size))
        parts = [body[start : start + FRAME_SIZE - 256] for start in range(0, len(body), FRAME_SIZE - 256)]
        for index, part in enumerate(parts):
            self._frames += 1
            self._window -= 1
            more = TRUE if index + 1 < len(parts) else FALSE
            first = index == 0
            conversation.send(
                link.channel, TRANSFER, uint(link.handle), uint(number) if first else NULL,
                binary(number.to_bytes(4, "big")) if first else NULL, uint(0) if first else NULL, FALSE, more,
                payload=part,
            )  # fmt: skip


def receive_all(consumer: MessageConsumer, count: int) -> int:
    """Receive `count` messages, assert their order, and return the peak number of buffered bytes."""
    peak = 0
    for number in range(count):
        peak = max(peak, consumer.read_ahead.buffered_bytes)
        message = consumer.receive(TIMEOUT)
        assert message is not None, f"{number} did not come"
        assert str(message.text).split(":")[0] == str(number)
    return peak


def buffered_bytes_when_idle(consumer: MessageConsumer) -> int:
    """Request the prefetch window, wait until no more messages arrive, and return the number of buffered bytes."""
    consumer._core.intake.request_window()
    end, last, since = time.monotonic() + TIMEOUT, -1, time.monotonic()
    while time.monotonic() < end:
        now = consumer.read_ahead.fetched
        if now != last:
            last, since = now, time.monotonic()
        elif now and time.monotonic() - since > 0.3:
            return consumer.read_ahead.buffered_bytes
        time.sleep(0.01)
    raise AssertionError("it never ended")


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize("taken", [True, False], ids=["taken", "kept"])
@pytest.mark.parametrize(
    "sizes", [[MIB] * 200, [100] * 700 + [MIB] * 200, [100, 3 * MIB] * 60], ids=["large", "small first", "mixed"]
)
def test_consumer_buffer_stays_bounded_under_flood(peer: Peer, taken: bool, sizes: list[int]) -> None:
    flood = Flood(peer, sizes)
    with jmsclient.connect(f"{peer.url}?reconnect=no") as connection:
        consumer = connection.create_session().create_consumer(
            "queue:///flood" + (TAKEN if taken else ""), prefetch=None if taken else 1000
        )
        assert buffered_bytes_when_idle(consumer) <= MAX_BUFFERED_BYTES
        assert receive_all(consumer, len(sizes)) <= MAX_BUFFERED_BYTES
        assert max(flood.burst_sizes) <= MAX_IN_FLIGHT_BYTES + max(sizes)


FIRST_TWO_PAGES = FIRST_PAGE_SIZE * (1 + PAGE_GROWTH)
SMALL_PAGES = [100] * (FIRST_TWO_PAGES + 2 * MAX_PAGE_SIZE)


def peak_page_bytes(browser: jmsclient.QueueBrowser, count: int) -> int:
    """Browse `count` messages, assert their order, and return the peak number of bytes in the browser's page."""
    loop: Any = iter(browser)
    page = loop._page
    peak, number = 0, 0
    for message in loop:
        assert str(message.text).split(":")[0] == str(number)
        peak = max(peak, sum(arrival.size for arrival in tuple(page.arrivals)) + len(str(message.text)))
        number += 1
    assert number == count
    return peak


@pytest.mark.rule("RA-9")
@pytest.mark.parametrize(
    "sizes",
    [[MIB] * 200, SMALL_PAGES + [MIB] * 200, SMALL_PAGES + [3 * MIB] * 60 + [100] * 300],
    ids=["large", "small first", "small again"],
)
def test_browser_page_stays_bounded_under_flood(peer: Peer, sizes: list[int]) -> None:
    """The browser sizes a page from earlier messages. If larger messages arrive, it withdraws the remaining credit."""
    flood = Flood(peer, sizes)
    with jmsclient.connect(f"{peer.url}?reconnect=no") as connection:
        browser = connection.create_session().create_browser("flood")
        assert peak_page_bytes(browser, len(sizes)) <= MAX_BUFFERED_BYTES
        assert max(flood.burst_sizes) <= MAX_IN_FLIGHT_BYTES + max(sizes)


@pytest.fixture
def connection(url: str) -> Iterator[Connection]:
    with jmsclient.connect(url, request_timeout=60.0) as connection:
        yield connection


@pytest.mark.rule("RA-9")
@pytest.mark.real
@pytest.mark.parametrize("taken", [True, False], ids=["taken", "kept"])
def test_consumer_buffer_stays_bounded_when_message_size_grows(connection: Connection, taken: bool) -> None:
    """The client withdraws credit and grants it again without losing or duplicating a message, and without stalling."""
    queue = f"queue:///live.flood.{secrets.token_hex(4)}"
    session = connection.create_session()
    bodies: list[Any] = [f"{number}:" for number in range(20)]
    bodies += [f"{number}:" + "x" * MIB for number in range(20, 80)]
    bodies += [f"{number}:" for number in range(80, 400)]
    producer = session.create_producer(queue, persistent=False)
    producer.send_many(bodies[:20])
    consumer = session.create_consumer(queue + (TAKEN if taken else ""), prefetch=None if taken else 1000)
    for number in range(10):
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert message.text == f"{number}:"
    producer.send_many(bodies[20:30])
    # A broker sends all that it dispatched under the old credit, so the rest must not reach the queue before the credit is lowered.
    deadline = time.monotonic() + TIMEOUT
    while buffered_bytes_when_idle(consumer) < MIB:
        assert time.monotonic() < deadline
    for start in range(30, 400, 10):
        producer.send_many(bodies[start : start + 10])
    buffered_bytes = buffered_bytes_when_idle(consumer)
    rest = [consumer.receive(TIMEOUT) for _ in range(390)]  # first, because a full broker would block all later tests
    assert buffered_bytes <= MAX_BUFFERED_BYTES
    numbers = [int(str(received.text).split(":")[0]) for received in rest if received is not None]
    assert numbers == list(range(10, 400))
    assert consumer.receive(0.0) is None


@pytest.mark.rule("RA-9")
@pytest.mark.real
def test_browser_page_stays_bounded_when_message_size_grows(connection: Connection) -> None:
    """The browser returns each message once and in order, although it withdraws credit."""
    if not connection.capabilities.browse:
        return
    queue = f"queue:///live.flood.{secrets.token_hex(4)}"
    session = connection.create_session()
    producer = session.create_producer(queue, persistent=False)
    small = FIRST_TWO_PAGES + MAX_PAGE_SIZE
    bodies = [f"{number}:" for number in range(small)]
    bodies += [f"{number}:" + "x" * MIB for number in range(small, small + 70)]
    bodies += [f"{number}:" for number in range(small + 70, 400)]
    for start in range(0, 400, 10):
        producer.send_many(bodies[start : start + 10])
    held = peak_page_bytes(session.create_browser(queue), len(bodies))
    consumer = session.create_consumer(queue)
    for number in range(400):
        message = consumer.receive(TIMEOUT)
        assert message is not None
        assert str(message.text).split(":")[0] == str(number)
    assert held <= MAX_BUFFERED_BYTES
