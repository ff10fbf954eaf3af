"""Tests redelivery on real brokers. None of them can delay a redelivery, so the client does (IF-14, IF-39, TR-67)."""

from __future__ import annotations

import queue as queues
import secrets
import time

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Message
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker


@pytest.fixture
def queue() -> str:
    return f"queue:///live.again.{secrets.token_hex(6)}"


def redelivery_count(connection: jmsclient.Connection) -> int:
    """Return the expected delivery count of a second delivery, or -1 if the broker reports no count."""
    return -1 if connection.capabilities.delivery_count == "none" else 2


@pytest.mark.rule("IF-39")
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK])
def test_recover_in_listener_redelivers_current_message(
    connection: jmsclient.Connection, queue: str, mode: AcknowledgeMode
) -> None:
    calls: queues.Queue[tuple[object, int]] = queues.Queue()
    session = connection.create_session(mode)
    recovered: list[object] = []

    def listen(message: Message) -> None:
        calls.put((message.body, message.delivery_count))
        if not recovered:
            recovered.append(message.body)
            session.recover()

    connection.create_session().create_producer(queue).send_many(["a", "b"])
    session.create_consumer(queue, listener=listen)
    deliveries = [calls.get(timeout=TIMEOUT) for _ in range(3)]
    assert deliveries[0][0] == "a"
    assert ("a", redelivery_count(connection)) in deliveries[1:]
    assert sorted(str(body) for body, _ in deliveries) == ["a", "a", "b"]
    session.close()
    assert connection.create_session().create_consumer(queue).receive(0) is None


@pytest.mark.rule("IF-14")
def test_recover_applies_session_redelivery_delay(connection: jmsclient.Connection, queue: str) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT, redelivery_delay=0.5)
    session.create_producer(queue).send("a")
    consumer = session.create_consumer(queue)
    assert consumer.receive(TIMEOUT) is not None
    began = time.monotonic()
    session.recover()
    again = consumer.receive(TIMEOUT)
    assert time.monotonic() - began >= 0.5
    assert again is not None
    assert (again.body, again.delivery_count) == ("a", redelivery_count(connection))
    again.acknowledge()


@pytest.mark.rule("IF-14")
def test_closing_consumer_cancels_redelivery_delay(connection: jmsclient.Connection, queue: str) -> None:
    session = connection.create_session(AcknowledgeMode.CLIENT, redelivery_delay=3600.0)
    session.create_producer(queue).send("a")
    consumer = session.create_consumer(queue)
    assert consumer.receive(TIMEOUT) is not None
    session.recover()
    consumer.close()
    other = connection.create_session()
    again = other.create_consumer(queue).receive(TIMEOUT)
    assert again is not None
    assert (again.body, again.delivery_count) == ("a", redelivery_count(connection))


@pytest.mark.rule("IF-12")
@pytest.mark.parametrize("prefetch", [None, 1])
def test_failing_listener_is_retried_with_backoff(connection: jmsclient.Connection, queue: str, prefetch: int | None) -> None:
    """With `prefetch=1`, later messages wait if the broker can drain. If the broker does not count deliveries, the client does."""
    calls: queues.Queue[tuple[str, float]] = queues.Queue()

    def listen(message: Message) -> None:
        calls.put((str(message.body), time.monotonic()))
        if message.body == "bad" and calls.qsize() < 6:
            raise ValueError("no")

    session = connection.create_session()
    connection.create_session().create_producer(queue).send_many(["bad", "good"])
    session.create_consumer(queue, prefetch=prefetch, listener=listen)
    wait_until(
        lambda: [body for body, _ in calls.queue].count("bad") >= 5 and "good" in dict(calls.queue), message=lambda: calls.queue
    )
    times = [at for body, at in calls.queue if body == "bad"]
    assert [later - at >= wait for at, later, wait in zip(times, times[1:], (0.0, 0.1, 0.2, 0.4), strict=False)] == [True] * 4
    if prefetch == 1 and connection.capabilities.drain != "no":
        assert [body for body, _ in calls.queue][-1] == "good"


@pytest.mark.rule("IF-14")
def test_recovered_messages_are_redelivered_first_and_in_order(connection: jmsclient.Connection, queue: str) -> None:
    """The order holds for any prefetch if the broker can drain. The test repeats because it checks a race."""
    for number in range(15 if connection.capabilities.drain != "no" else 0):
        round_queue = f"{queue}.{number}"
        session = connection.create_session(AcknowledgeMode.CLIENT)
        session.create_producer(round_queue).send_many(map(str, range(10)))
        consumer = session.create_consumer(round_queue, prefetch=1 if number % 2 else 100)
        assert [getattr(consumer.receive(TIMEOUT), "body", None) for _ in range(3)] == ["0", "1", "2"]
        session.recover()
        assert [getattr(consumer.receive(TIMEOUT), "body", None) for _ in range(10)] == list(map(str, range(10)))
        session.acknowledge()
        session.close()


@pytest.mark.rule("TR-62")
def test_serial_trigger_keeps_order_when_handler_fails(url: str, queue: str) -> None:
    ran: list[str] = []
    worker = jmsclient.Worker(url, history="memory:")

    @worker.trigger(queue, on_error="redeliver", error_destination=f"{queue}.errors")
    def handle(text: str) -> None:
        ran.append(text)
        if text in "036" and ran.count(text) < 3:
            raise ValueError("no")

    with jmsclient.connect(url) as connection:
        connection.create_session().create_producer(queue).send_many(map(str, range(8)))
        with worker:
            wait_until(lambda: len(set(ran)) >= 8 and len(ran) >= 14, message=lambda: ran)
        if connection.capabilities.drain != "no":
            assert ran == list("00012333456667")
