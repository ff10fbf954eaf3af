"""Tests that messages which expire in the client's buffer are not redelivered in a loop (IF-19).

The time to live counts from arrival, so each test moves the client's clock an hour ahead after all messages have arrived.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Iterator

import pytest

import jmsclient
from jmsclient import Worker
from jmsclient.buffer.buffer import BufferCounters
from jmsclient.clock import SystemClock
from jmsclient.jms.connection import Connection, connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.transport.registry import parse_failover_urls
from jmsclient.worker.worker import config_of
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


class JumpingClock(SystemClock):
    """A clock whose wall time jumps an hour ahead when `jump` is called."""

    ahead = 0.0

    def jump(self) -> None:
        self.ahead = 3600.0

    def wall(self) -> float:
        return time.time() + self.ahead


@pytest.fixture
def clock() -> JumpingClock:
    return JumpingClock()


@pytest.fixture
def queue() -> str:
    return f"queue:///live.expired.{secrets.token_hex(4)}"


@pytest.fixture
def skewed_connection(url: str, clock: JumpingClock) -> Iterator[Connection]:
    """A connection that uses the `clock` fixture."""
    endpoints = parse_failover_urls(url, clock=clock)
    with connect_to(endpoints, start=True, request_timeout=TIMEOUT, options=ConnectionOptions()) as connection:
        yield connection


def send(url: str, queue: str) -> None:
    """Send ten messages with a time to live of one minute, and one that does not expire."""
    with jmsclient.connect(url) as connection, connection.create_session() as session:
        session.create_producer(queue, time_to_live=60.0).send_many([str(number) for number in range(10)])
        session.create_producer(queue).send("lasts")


@pytest.mark.rule("IF-19")
def test_receive_drops_expired_messages_once_and_honors_timeout(
    url: str, queue: str, skewed_connection: Connection, clock: JumpingClock
) -> None:
    """If the client released an expired message, the broker would redeliver it immediately, in an endless loop."""
    with jmsclient.connect(url) as connection:
        connection.create_session().create_producer(queue).send("first")
    consumer = skewed_connection.create_session().create_consumer(queue, prefetch=100)
    first = consumer.receive(TIMEOUT)
    assert first is not None
    assert first.text == "first"
    send(url, queue)
    wait_until(lambda: consumer.read_ahead.buffered_messages == 11)
    clock.jump()
    message = consumer.receive(TIMEOUT)
    assert message is not None
    assert message.text == "lasts"
    began = time.monotonic()
    assert consumer.receive(0.5) is None
    assert time.monotonic() - began < TIMEOUT
    counters = consumer.read_ahead
    assert (counters.fetched, counters.expired, counters.released, counters.delivered) == (12, 10, 0, 2)


@pytest.mark.rule("IF-19")
def test_trigger_drops_expired_messages_once(url: str, queue: str, clock: JumpingClock) -> None:
    worker = Worker(url)
    config_of(worker).clock = clock
    seen: list[str] = []
    ran = threading.Event()

    def counters() -> BufferCounters:
        return worker.triggers[queue].pipeline._parts.intake.counters

    @worker.trigger(queue, prefetch=20, error_destination=f"{queue}.failed")
    def handle(body: str) -> None:
        if not seen:
            wait_until(lambda: counters().fetched == 12)
            clock.jump()
        seen.append(body)
        if body == "lasts":
            ran.set()

    with worker, jmsclient.connect(url) as connection:
        connection.create_session().create_producer(queue).send("first")
        send(url, queue)
        assert ran.wait(TIMEOUT)
        assert (seen, counters().fetched, counters().expired) == (["first", "lasts"], 12, 10)


@pytest.mark.rule("IF-19")
def test_browser_skips_expired_messages(url: str, queue: str, skewed_connection: Connection, clock: JumpingClock) -> None:
    if skewed_connection.capabilities.browse:
        send(url, queue)
        browser = iter(skewed_connection.create_session().create_browser(queue))
        assert [next(browser).text for _ in range(2)] == ["0", "1"]  # the second page has all the others
        clock.jump()
        assert [message.text for message in browser] == ["lasts"]
