"""Messages that expire while they wait in the client, and that their broker would offer again: they must not go round (IF-19).

The client's clock goes an hour ahead when all have arrived, for a time to live counts from then.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Iterator

import pytest

import jmsclient
from jmsclient import Worker
from jmsclient.clock import SystemClock
from jmsclient.jms.connection import Connection, connect_to
from jmsclient.options import ConnectionOptions
from jmsclient.prefetch.buffer import BufferCounters
from jmsclient.transport.registry import parse_failover_urls
from jmsclient.worker.worker import config_of
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test of a broker may have to fetch it


class Leaping(SystemClock):
    """Goes an hour ahead when it is told to."""

    ahead = 0.0

    def leap(self) -> None:
        self.ahead = 3600.0

    def wall(self) -> float:
        return time.time() + self.ahead


@pytest.fixture
def clock() -> Leaping:
    return Leaping()


@pytest.fixture
def queue() -> str:
    return f"queue:///live.expired.{secrets.token_hex(4)}"


@pytest.fixture
def leaping(url: str, clock: Leaping) -> Iterator[Connection]:
    """A connection by that clock."""
    places = parse_failover_urls(url, clock=clock)
    with connect_to(places, start=True, request_timeout=TIMEOUT, options=ConnectionOptions()) as one:
        yield one


def send(url: str, queue: str) -> None:
    """Ten messages that have a minute to live, and one that does not expire."""
    with jmsclient.connect(url) as connection, connection.create_session() as session:
        session.create_producer(queue, time_to_live=60.0).send_many([str(number) for number in range(10)])
        session.create_producer(queue).send("lasts")


def test_if_19_receive_drops_expired_messages_once_and_honors_timeout(
    url: str, queue: str, leaping: Connection, clock: Leaping
) -> None:
    """Each was released, came again at once, and so on: 18 000 times in ten seconds, in a `receive(1)`."""
    with jmsclient.connect(url) as connection:
        connection.create_session().create_producer(queue).send("first")
    consumer = leaping.create_session().create_consumer(queue)
    first = consumer.receive(TIMEOUT)
    assert first is not None
    assert first.text == "first"
    send(url, queue)
    wait_until(lambda: consumer.read_ahead.buffered_messages == 11)
    clock.leap()
    message = consumer.receive(TIMEOUT)
    assert message is not None
    assert message.text == "lasts"
    began = time.monotonic()
    assert consumer.receive(0.5) is None
    assert time.monotonic() - began < 5.0
    figures = consumer.read_ahead
    assert (figures.fetched, figures.expired, figures.released, figures.delivered) == (12, 10, 0, 2)


def test_if_19_trigger_drops_expired_messages_once(url: str, queue: str, clock: Leaping) -> None:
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
            clock.leap()
        seen.append(body)
        if body == "lasts":
            ran.set()

    with jmsclient.connect(url) as connection:
        connection.create_session().create_producer(queue).send("first")
    with worker:
        send(url, queue)
        assert ran.wait(TIMEOUT)
        assert (seen, counters().fetched, counters().expired) == (["first", "lasts"], 12, 10)


def test_if_19_browser_skips_expired_messages(url: str, queue: str, leaping: Connection, clock: Leaping) -> None:
    if leaping.capabilities.browse:
        send(url, queue)
        browser = iter(leaping.create_session().create_browser(queue))
        assert next(browser).text == "0"
        clock.leap()
        assert [message.text for message in browser] == ["lasts"]
