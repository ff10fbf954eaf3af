"""Tests on real brokers that closing a read ahead consumer of a non-persistent queue loses only what its close policy allows."""

from __future__ import annotations

import secrets
import threading
from collections import Counter
from typing import Any

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Connection, Message, MessageConsumer, Queue
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker

COUNT = 300
OPTIONS = jmsclient.ConsumerOptions(read_ahead_messages=100)


def non_persistent_queue(policy: str) -> Queue:
    return Queue(f"live.taking.{secrets.token_hex(6)}", persistence="non", read_ahead_allowed="yes", read_ahead_close_policy=policy)


def fill(connection: Connection, queue: Queue) -> None:
    """Send COUNT messages. They are non-persistent, because the destination's setting overrides the producer's."""
    with connection.create_session() as session:
        session.create_producer(queue, persistent=True).send_many(str(number) for number in range(COUNT))


def remaining_numbers(connection: Connection, queue: Queue) -> list[int]:
    """Return the numbers that remain on the queue, by sending an end marker and receiving up to it."""
    plain = Queue(queue.name)
    with connection.create_session() as session:
        session.create_producer(plain, persistent=False).send("end")
        numbers = []
        with session.create_consumer(plain) as consumer:
            while (message := consumer.receive(TIMEOUT)) is not None and message.text != "end":
                assert not message.persistent
                numbers.append(int(str(message.text)))
            assert message is not None, f"the mark did not come after {len(numbers)}"
        return numbers


def consumer_of(connection: Connection, queue: Queue, **options: Any) -> MessageConsumer:
    consumer = connection.create_session(AcknowledgeMode.AUTO).create_consumer(queue, options=OPTIONS, **options)
    assert consumer.read_ahead.status.name == "YES"
    return consumer


@pytest.mark.rule("RA-16")
@pytest.mark.parametrize("policy", ["deliver_all", "deliver_current"])
def test_synchronous_close_reports_discarded_taken_messages(connection: Connection, policy: str) -> None:
    queue = non_persistent_queue(policy)
    fill(connection, queue)
    consumer = consumer_of(connection, queue)
    received = [consumer.receive(TIMEOUT) for _ in range(50)]
    assert [int(str(message.text)) for message in received if message is not None] == list(range(50))
    assert consumer.read_ahead.buffered_taken == consumer.read_ahead.buffered_messages
    report = consumer.close()
    assert 50 + report.discarded + len(remaining_numbers(connection, queue)) == COUNT
    assert report.discarded <= OPTIONS.read_ahead_messages, "at most a window (IF-25)"


@pytest.mark.rule("RA-17")
def test_quiesced_and_emptied_consumer_loses_nothing(connection: Connection) -> None:
    queue = non_persistent_queue("deliver_all")
    fill(connection, queue)
    consumer = consumer_of(connection, queue)
    assert consumer.receive(TIMEOUT) is not None
    if connection.capabilities.drain == "no":  # the requested messages arrive even after `quiesce`
        wait_until(lambda: consumer._core.intake.buffer.granted <= 0)
    waiting = consumer.quiesce()
    received = [consumer.receive(TIMEOUT) for _ in range(waiting)]
    assert consumer.receive(TIMEOUT) is None
    assert [int(str(message.text)) for message in received if message is not None] == list(range(1, waiting + 1))
    assert consumer.close().discarded == 0
    assert sorted([*range(waiting + 1), *remaining_numbers(connection, queue)]) == list(range(COUNT))


@pytest.mark.rule("RA-18")
def test_deliver_all_delivers_every_taken_message_to_listener(connection: Connection) -> None:
    queue = non_persistent_queue("deliver_all")
    fill(connection, queue)
    received, reached, resume = [], threading.Event(), threading.Event()

    def listener(message: Message) -> None:
        received.append(int(str(message.text)))
        if len(received) == 20:
            reached.set()
            resume.wait(TIMEOUT)

    consumer = consumer_of(connection, queue, listener=listener)
    assert reached.wait(TIMEOUT)
    closing = threading.Thread(target=consumer.close)
    closing.start()
    resume.set()
    closing.join(30.0)
    assert not closing.is_alive()
    assert received == sorted(received), "in order (RA-6)"
    assert Counter([*received, *remaining_numbers(connection, queue)]) == Counter(range(COUNT)), "nothing lost, nothing twice"


@pytest.mark.rule("RA-18")
def test_deliver_current_reports_remaining_messages_as_discarded(connection: Connection) -> None:
    queue = non_persistent_queue("deliver_current")
    fill(connection, queue)
    received, reached, resume = [], threading.Event(), threading.Event()

    def listener(message: Message) -> None:
        received.append(int(str(message.text)))
        if len(received) == 20:
            reached.set()
            resume.wait(TIMEOUT)

    consumer = consumer_of(connection, queue, listener=listener)
    assert reached.wait(TIMEOUT)
    reports: list[Any] = []
    closing = threading.Thread(target=lambda: reports.append(consumer.close()))
    closing.start()
    resume.set()
    closing.join(30.0)
    assert not closing.is_alive()
    assert len(received) + reports[0].discarded + len(remaining_numbers(connection, queue)) == COUNT


@pytest.mark.rule("RA-20")
def test_close_on_stopped_connection_discards_without_delivering(connection: Connection) -> None:
    queue = non_persistent_queue("deliver_all")
    fill(connection, queue)
    received: list[int] = []
    reached = threading.Event()

    def listener(message: Message) -> None:
        received.append(int(str(message.text)))
        reached.set()

    consumer = consumer_of(connection, queue, listener=listener)
    assert reached.wait(TIMEOUT)
    connection.stop()
    before = len(received)
    report = consumer.close()
    assert len(received) == before
    connection.start()
    assert before + report.discarded + len(remaining_numbers(connection, queue)) == COUNT


@pytest.mark.rule("IF-9")
def test_session_close_accounts_for_every_message(connection: Connection) -> None:
    queue = non_persistent_queue("deliver_all")
    fill(connection, queue)
    session = connection.create_session(AcknowledgeMode.DUPS_OK)
    consumer = session.create_consumer(queue, options=OPTIONS)
    assert consumer.receive(TIMEOUT) is not None
    session.close()
    counted = consumer.read_ahead
    assert counted.fetched == counted.delivered + counted.discarded_on_close + counted.released
    assert counted.delivered + counted.discarded_on_close + len(remaining_numbers(connection, queue)) == COUNT


def test_at_most_once_close_loses_bounded_number_of_messages(connection: Connection) -> None:
    """The consumer receives more than its prefetch without settling. Close discards the buffer and reports its size."""
    queue = Queue(f"live.{secrets.token_hex(6)}")
    with connection.create_session() as session:
        session.create_producer(queue, persistent=False).send_many(str(number) for number in range(50))
    consumer = connection.create_session().create_consumer(queue, prefetch=5, at_most_once=True)
    received = [consumer.receive(TIMEOUT) for _ in range(20)]
    assert [int(str(message.text)) for message in received if message is not None] == list(range(20))
    report = consumer.close()
    assert (report.delivered, report.released) == (0, 0)
    assert report.discarded <= 5
    lost = 50 - 20 - len(remaining_numbers(connection, queue))
    if connection._core.transport.present.context.product.drain_flushes_presettled:  # type: ignore[attr-defined]
        assert lost == report.discarded == 5
    else:
        assert report.discarded <= lost <= 2 * 5, "another window was on its way, or prepared for it"
