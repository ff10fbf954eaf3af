"""Tests prefetch windows and acknowledgement over AMQP, on real brokers and against a scripted peer.

Rules IF-17, IF-20, IF-21, IF-39, RA-13 and RA-14.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable

import pytest

import jmsclient
from jmsclient import AcknowledgeMode, Connection, ConsumerOptions, Message, MessageConsumer, events
from jmsclient_amqp.primitives import described, text
from tests.support.amqp.peer import DISPOSITION, Conversation, Peer
from tests.support.amqp.transport import Client, wait_for
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.timeout(300)  # the first test may have to download the broker


@pytest.fixture
def queue() -> str:
    return f"queue:///live.{secrets.token_hex(6)}"


def fill(connection: Connection, queue: str, count: int) -> None:
    with connection.create_session() as session:
        session.create_producer(queue).send_many(str(number) for number in range(count))


def numbers(consumer: MessageConsumer, count: int) -> list[int]:
    received = [consumer.receive(TIMEOUT) for _ in range(count)]
    return [int(str(message.text)) for message in received if message is not None]


# -- prefetch windows on real brokers ----------------------------------------------------------------------------------


@pytest.mark.rule("IF-17")
@pytest.mark.real
@pytest.mark.parametrize("window", [1, 7, 100])
def test_credit_plus_buffer_stays_within_prefetch(connection: Connection, queue: str, window: int) -> None:
    fill(connection, queue, 300)
    consumer = connection.create_session().create_consumer(queue, prefetch=window)
    peak, stop = [0], threading.Event()

    def watch() -> None:
        while not stop.wait(0.0005):  # a busy loop would hold the GIL for 5 ms at a time
            counters = consumer._core.intake.counters
            peak[0] = max(peak[0], counters.granted + counters.buffered)

    watching = threading.Thread(target=watch)
    watching.start()
    assert numbers(consumer, 300) == list(range(300))
    stop.set()
    watching.join(TIMEOUT)
    beyond = window if "rabbitmq" in connection.metadata.provider_name.lower() else 0  # RabbitMQ exceeds its credit slightly
    assert 0 < peak[0] <= window + beyond


@pytest.mark.rule("IF-17")
@pytest.mark.real
def test_zero_prefetch_grants_credit_only_during_receive(connection: Connection, queue: str) -> None:
    """The credit is withdrawn when the receive ends, so neither consumer holds a message that the other could receive."""
    session = connection.create_session()
    first, other = (session.create_consumer(queue, prefetch=0) for _ in range(2))
    assert first.receive(0.0) is None
    if connection.capabilities.drain != "no":
        assert first._core.intake.counters.granted == 0
    fill(connection, queue, 2)
    assert first.read_ahead.buffered_messages <= (connection.capabilities.drain == "no")
    received = sorted(numbers(other, 1) + numbers(first, 1))
    assert received == [0, 1]
    assert (first._core.intake.counters.granted, other._core.intake.counters.granted) == (0, 0)


@pytest.mark.rule("IF-20")
@pytest.mark.real
def test_unread_prefetch_is_requeued_in_order(connection: Connection, queue: str) -> None:
    """ActiveMQ Classic sometimes delivers later messages first, so its order is not checked."""
    fill(connection, queue, 30)
    session = connection.create_session()
    received: list[int] = []
    for _ in range(4):
        consumer = session.create_consumer(queue, prefetch=10)
        received += numbers(consumer, 3)
        report = consumer.close()
        assert (report.delivered, report.discarded) == (0, 0)
    with session.create_consumer(queue) as last:
        rest = [last.receive(TIMEOUT) for _ in range(18)]
        received += [int(str(message.text)) for message in rest if message is not None]
        assert sorted(received) == list(range(30)), "each once"
        if connection.metadata.provider_name.lower() != "activemq":
            assert received == list(range(30)), "in the original order"
        if connection.capabilities.release_without_count:
            assert {message.delivery_count for message in rest if message is not None} == {1}
        header_counts = {message.content._header.delivery_count or 0 for message in rest if message is not None}  # type: ignore[attr-defined]
        assert header_counts == {0}, "Classic, which is not believed, does not count it either when a link is closed"


@pytest.mark.rule("IF-20")
@pytest.mark.real
def test_stopped_connection_keeps_buffered_messages(connection: Connection, queue: str) -> None:
    fill(connection, queue, 10)
    consumer = connection.create_session().create_consumer(queue, prefetch=5)
    consumer._core.intake.request_window()  # as `receive` would
    wait_until(lambda: consumer.read_ahead.buffered_messages == 5)
    connection.stop()
    assert consumer.receive(0.0) is None
    assert consumer.read_ahead.buffered_messages == 5
    connection.start()
    assert numbers(consumer, 10) == list(range(10))


@pytest.mark.rule("IF-21")
@pytest.mark.real
def test_idle_consumer_releases_buffered_messages(connection: Connection, queue: str) -> None:
    """Other consumers get the messages even if the release raises the delivery count. An event names the queue (RA-13)."""
    fill(connection, queue, 5)
    emitted: list[events.Event] = []
    unsubscribe = events.subscribe(emitted.append)
    session = connection.create_session()
    idle = session.create_consumer(queue, prefetch=100, options=ConsumerOptions(idle_timeout=0.3))
    idle._core.intake.request_window()  # as `receive` would
    wait_until(lambda: idle.read_ahead.buffered_messages == 5)
    with connection.create_session() as another, another.create_consumer(queue) as other:
        taken = [other.receive(TIMEOUT) for _ in range(5)]
        assert sorted(int(str(message.text)) for message in taken if message is not None) == list(range(5))
        if connection.capabilities.release_without_count:
            assert {message.delivery_count for message in taken if message is not None} == {1}
        wait_until(lambda: any("idle" in event.name and queue in event.text for event in emitted))
        assert idle.read_ahead.released == 5
    unsubscribe()


# -- acknowledgement on real brokers -----------------------------------------------------------------------------------


def remaining_numbers(url: str, queue: str) -> list[int]:
    with jmsclient.connect(url) as connection, connection.create_session() as session:
        session.create_producer(queue).send("-1")
        consumer = session.create_consumer(queue)
        received: list[int] = []
        while (message := consumer.receive(TIMEOUT)) is not None and message.text != "-1":
            received.append(int(str(message.text)))
        assert message is not None
        return received


@pytest.mark.rule("IF-39")
@pytest.mark.real
@pytest.mark.parametrize("mode", [AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK])
def test_received_messages_are_acknowledged_automatically(url: str, queue: str, mode: AcknowledgeMode) -> None:
    with jmsclient.connect(url) as connection:
        fill(connection, queue, 6)
        consumer = connection.create_session(mode).create_consumer(queue)
        assert numbers(consumer, 4) == [0, 1, 2, 3]
    assert remaining_numbers(url, queue) == [4, 5]


@pytest.mark.rule("IF-39")
@pytest.mark.real
def test_exception_in_consumer_loop_redelivers_current_message(url: str, queue: str) -> None:
    with jmsclient.connect(url) as connection:
        fill(connection, queue, 4)

        def work() -> None:
            with connection.create_session().create_consumer(queue) as consumer:
                for message in consumer:
                    if message.text == "2":
                        raise ValueError

        with pytest.raises(ValueError):
            work()
        with connection.create_session() as session, session.create_consumer(queue) as again:
            received = {
                message.text: message for message in (again.receive(TIMEOUT), again.receive(TIMEOUT)) if message is not None
            }
            assert set(received) == {"2", "3"}
            if connection.capabilities.delivery_count == "exact":
                assert [(received[text].delivery_count, received[text].redelivered) for text in "23"] == [(2, True), (1, False)]
    assert remaining_numbers(url, queue) == []


@pytest.mark.rule("IF-39")
@pytest.mark.real
def test_individual_acknowledge_covers_only_one_message(url: str, queue: str) -> None:
    with jmsclient.connect(url) as connection:
        fill(connection, queue, 4)
        session = connection.create_session(AcknowledgeMode.INDIVIDUAL)
        consumer = session.create_consumer(queue)
        received = [consumer.receive(TIMEOUT) for _ in range(3)]
        assert received[1] is not None
        acknowledging = threading.Thread(target=received[1].acknowledge)
        acknowledging.start()
        acknowledging.join(TIMEOUT)
        session.close()
        with connection.create_session() as session, session.create_consumer(queue) as again:
            rest = [again.receive(TIMEOUT) for _ in range(3)]
            assert sorted(int(str(message.text)) for message in rest if message is not None) == [0, 2, 3]
            if connection.capabilities.delivery_count == "exact":
                assert {message.text: message.delivery_count for message in rest if message is not None} == {"0": 2, "2": 2, "3": 1}
    assert remaining_numbers(url, queue) == []


# -- acknowledgement against a scripted peer ---------------------------------------------------------------------------


def deliver(peer: Peer, consumer: MessageConsumer, count: int) -> Conversation:
    conversation = peer.last
    consumer._core.intake.request_window()  # as `receive` would
    link = conversation.receiving_link()
    for number in range(count):
        conversation.transfer(link, described(0x77, text(str(number))))
    wait_until(lambda: consumer.read_ahead.fetched == count)
    return conversation


def settled_count(conversation: Conversation) -> int:
    """Return the number of deliveries that the client has settled."""
    return sum(
        (frame[2] if frame[2] is not None else frame[1]) - frame[1] + 1 for frame in conversation.frames_of(DISPOSITION) if frame[0]
    )


@pytest.mark.rule("IF-39")
def test_auto_mode_accepts_before_receive_returns(peer: Peer) -> None:
    with jmsclient.connect(peer.url) as connection:
        consumer = connection.create_session().create_consumer("q")
        conversation = deliver(peer, consumer, 3)
        for count in (1, 2, 3):
            assert consumer.receive(TIMEOUT) is not None
            wait_until(lambda count=count: settled_count(conversation) == count)  # type: ignore[misc]  # without a further call


@pytest.mark.rule("IF-39")
def test_consumer_loop_accepts_on_next_iteration(peer: Peer) -> None:
    with jmsclient.connect(peer.url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer("q")
        conversation = deliver(peer, consumer, 3)
        for count, _ in enumerate(consumer):
            session._core.transport_session.flush(None)
            assert settled_count(conversation) == count, "what is in hand is not settled"
            if count == 2:
                break
        consumer.close()
        session._core.transport_session.flush(None)
        assert settled_count(conversation) == 3, "at close it is"


@pytest.mark.rule("IF-39")
def test_message_is_accepted_when_listener_returns(peer: Peer) -> None:
    entered, resume = threading.Event(), threading.Event()

    def listener(message: Message) -> None:
        entered.set()
        resume.wait(TIMEOUT)

    with jmsclient.connect(peer.url) as connection:
        session = connection.create_session()
        consumer = session.create_consumer("q", listener=listener)
        conversation = deliver(peer, consumer, 1)
        assert entered.wait(TIMEOUT)
        with connection.create_session() as other:
            other._core.transport_session.flush(None)
        assert settled_count(conversation) == 0
        resume.set()
        wait_until(lambda: settled_count(conversation) == 1)


@pytest.mark.rule("IF-39")
def test_dups_ok_batches_accepts_and_flushes_before_waiting(peer: Peer) -> None:
    with jmsclient.connect(peer.url) as connection:
        consumer = connection.create_session(AcknowledgeMode.DUPS_OK).create_consumer("q", prefetch=100)
        conversation = deliver(peer, consumer, 10)
        for _ in range(10):
            assert consumer.receive(TIMEOUT) is not None
        assert consumer.receive(0.0) is None
        wait_until(lambda: settled_count(conversation) == 10)
        assert len(conversation.frames_of(DISPOSITION)) <= 2, "neighbours by one frame"


@pytest.mark.rule("IF-17")
def test_rabbitmq_gets_new_credit_only_after_outstanding_credit_is_used(peer: Peer, connect: Callable[..., Client]) -> None:
    """RabbitMQ 3 ignores transfers in flight when it gets new credit. It sent four messages for requests of one and two."""
    client = connect(f"{peer.url}?provider=rabbitmq")
    receiver, sink = client.receive()
    receiver.request(1)
    receiver.request(2)
    link = peer.last.receiving_link()
    client.session.flush(client.deadline())
    assert link.credit == 1
    peer.last.transfer(link, described(0x77, text("1")))
    peer.last.wait_for(lambda: link.credit == 2, "the rest was not asked for")
    wait_for(sink, 1)
