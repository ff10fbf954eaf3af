"""Tests that a consumption pause recalls prefetched messages from sessions and triggers (IF-20)."""

from __future__ import annotations

import threading

import pytest

from jmsclient import AcknowledgeMode, Connection, Message, Worker, connect
from jmsclient.testing import TestBroker
from jmsclient.transport.administration import Administration
from jmsclient.transport.contract import ACCEPT, Arrival
from jmsclient.worker.worker import config_of
from tests.support.embedded.client import Background, Client
from tests.support.waiting import wait_until

MESSAGE_COUNT = 30


def send(connection: Connection, number: int = MESSAGE_COUNT, queue: str = "q", *, persistent: bool = True) -> list[str]:
    texts = [str(index) for index in range(number)]
    with connection.create_session() as session:
        session.create_producer(queue, persistent=persistent).send_many(texts)
    return texts


def texts_of(messages: list[Message | None]) -> list[tuple[str | None, int]]:
    return [(message.text, message.delivery_count) for message in messages if message is not None]


@pytest.mark.rule("IF-20")
@pytest.mark.parametrize("mode", list(AcknowledgeMode), ids=lambda mode: mode.name)
@pytest.mark.parametrize("everywhere", [False, True], ids=["one queue", "whole broker"])
def test_pause_recalls_prefetched_messages_without_counting_a_delivery(
    client: Client, connection: Connection, mode: AcknowledgeMode, everywhere: bool
) -> None:
    """Delivery counts and order are unchanged. Messages that were already handed over stay with their session."""
    sent = send(connection)
    where = None if everywhere else "q"
    with connection.create_session(mode) as session:
        consumer = session.create_consumer("q", prefetch=10)
        received = [consumer.receive(5) for _ in range(3)]
        client.admin.pause_consumption(where)
        held = 0 if mode in (AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK) else 3
        wait_until(lambda: client.counts()[0] == MESSAGE_COUNT - 3)
        assert consumer.receive_no_wait() is None
        assert client.stats().pending_by_kind.unacknowledged + client.stats().pending_by_kind.uncommitted_received <= 3
        assert client.counts()[1] in (held, 3)  # DUPS_OK batches its acknowledgements
        assert client.bodies() == sent[3:]
        client.admin.resume_consumption(where)
        received += [consumer.receive(5) for _ in range(MESSAGE_COUNT - 3)]
        assert texts_of(received) == [(text, 1) for text in sent]
        if mode is AcknowledgeMode.TRANSACTED:
            session.commit()
        elif mode is not AcknowledgeMode.AUTO:
            session.acknowledge()
    assert client.counts() == (0, 0)


@pytest.mark.rule("IF-20")
def test_pause_recalls_prefetched_messages_from_listener(client: Client, connection: Connection) -> None:
    sent = send(connection)
    received: list[tuple[str | None, int]] = []
    entered, proceed = threading.Event(), threading.Event()

    def listen(message: Message) -> None:
        received.append((message.text, message.delivery_count))
        if len(received) == 1:
            entered.set()
            assert proceed.wait(60)

    with connection.create_session() as session:
        session.create_consumer("q", prefetch=10, listener=listen)
        assert entered.wait(30)
        client.admin.pause_consumption("q")
        assert client.counts() == (MESSAGE_COUNT - 1, 1)  # the messages are requeued before the call returns
        proceed.set()
        wait_until(lambda: client.counts() == (MESSAGE_COUNT - 1, 0))
        assert len(received) == 1
        client.admin.resume_consumption("q")
        wait_until(lambda: len(received) == MESSAGE_COUNT)
    assert received == [(text, 1) for text in sent]


@pytest.mark.rule("IF-20")
def test_pause_does_not_recall_taken_messages(client: Client, connection: Connection) -> None:
    """Only kept messages can be recalled, because read ahead has already acknowledged the taken messages (RA-5)."""
    sent = send(connection, persistent=False)
    with connection.create_session() as session:
        consumer = session.create_consumer("queue:///q?readAheadAllowed=YES")
        consumer._core.intake.request_window()  # as `receive` does
        wait_until(lambda: consumer.read_ahead.buffered_taken == MESSAGE_COUNT)
        client.admin.pause_consumption("q")
        assert consumer.read_ahead.buffered_taken == MESSAGE_COUNT
        assert texts_of([consumer.receive(5) for _ in range(MESSAGE_COUNT)]) == [(text, 1) for text in sent]


@pytest.mark.rule("IF-20")
def test_repeated_pauses_under_load_preserve_messages_and_order(client: Client, connection: Connection) -> None:
    """Pausing and resuming while messages are delivered neither loses, duplicates nor reorders them."""
    number = 6000
    received: list[tuple[str | None, int]] = []

    def consume() -> None:
        with connection.create_session() as session, session.create_consumer("q", prefetch=20) as consumer:
            while len(received) < number:
                message = consumer.receive(10)
                assert message is not None, f"only {len(received)} came"
                received.append((message.text, message.delivery_count))

    client.admin.create_queue("q")
    consuming = Background(consume)
    sending = Background(lambda: [send(connection, 60) for _ in range(100)])
    rounds = 0
    while consuming.running and rounds < 2000:
        client.admin.pause_consumption("q")
        client.admin.resume_consumption("q")
        rounds += 1
    sending.result()
    consuming.result()
    assert received == [(str(index), 1) for _ in range(100) for index in range(60)]
    assert rounds > 5
    wait_until(lambda: client.counts() == (0, 0))


@pytest.mark.rule("IF-20")
@pytest.mark.parametrize("concurrency", [1, 4])
def test_pause_recalls_prefetched_messages_from_trigger(concurrency: int) -> None:
    """Running handlers finish, the prefetched messages are requeued, and the trigger continues after the resume."""
    handled: list[tuple[str | None, int]] = []
    started = threading.Semaphore(0)
    proceed = threading.Event()
    worker = Worker()

    @worker.trigger("queue:///q", concurrency=concurrency, prefetch=12)
    def handle(message: Message) -> None:
        started.release()
        assert proceed.wait(60)
        handled.append((message.text, message.delivery_count))

    with TestBroker(worker) as broker, connect(broker.url) as connection:
        admin: Administration = connection.administration
        sent = send(connection)
        for _ in range(concurrency):
            assert started.acquire(timeout=10)
        admin.pause_consumption("q")

        def numbers() -> tuple[int, int]:
            stats = admin.statistics("q")
            return stats.messages_current, stats.messages_pending

        wait_until(lambda: numbers()[1] <= concurrency)
        assert numbers() == (MESSAGE_COUNT - concurrency, concurrency)
        proceed.set()
        wait_until(lambda: numbers() == (MESSAGE_COUNT - concurrency, 0))
        assert len(handled) == concurrency
        admin.resume_consumption("q")
        wait_until(lambda: len(handled) == MESSAGE_COUNT)
        wait_until(lambda: numbers() == (0, 0))
        assert admin.statistics("q").messages_acknowledged == MESSAGE_COUNT
    assert sorted(handled) == sorted((text, 1) for text in sent)
    if concurrency == 1:
        assert handled == [(text, 1) for text in sent]


@pytest.mark.rule("IF-20")
def test_pause_requeues_unpushed_messages_while_sink_is_busy(client: Client) -> None:
    """Messages that were not pushed yet are requeued before the pause returns. The sink gets the recall after its batch ends."""
    entered, proceed = threading.Event(), threading.Event()

    def busy(batch: list[Arrival]) -> None:
        entered.set()
        assert proceed.wait(60)

    receiver, sink = client.receiver(demand=10, on_batch=busy)
    wait_until(lambda: not client.broker.executor.backlog)  # so that the sending thread pushes the batch, not the broker's thread
    sending = Background(lambda: client.send("a"))
    assert entered.wait(30)
    client.send("b", "c")
    assert client.counts() == (0, 3)
    client.admin.pause_consumption("q")
    assert client.counts() == (2, 1)
    assert sink.recalls == 0  # the broker never recalls during a push
    proceed.set()
    sending.result()
    wait_until(lambda: sink.recalls == 1)
    client.admin.resume_consumption("q")
    sink.wait(3)
    assert sink.bodies == ["a", "b", "c"]
    assert [arrival.delivery_count for arrival in sink.arrivals] == [1, 1, 1]
    receiver.settle(sink.arrivals, ACCEPT)


@pytest.mark.rule("IF-20")
def test_pause_does_not_recall_pre_settled_messages(client: Client) -> None:
    """A pre-settled message is already removed from the queue, so the broker still pushes it during a pause (IF-25)."""
    entered, proceed = threading.Event(), threading.Event()

    def busy(batch: list[Arrival]) -> None:
        entered.set()
        assert proceed.wait(60)

    _, sink = client.receiver(demand=10, on_batch=busy, pre_settled=True)
    wait_until(lambda: not client.broker.executor.backlog)  # so that the sending thread pushes the batch, not the broker's thread
    sending = Background(lambda: client.send("a"))
    assert entered.wait(30)
    client.send("b", "c")
    client.admin.pause_consumption("q")
    proceed.set()
    sending.result()
    sink.wait(3)
    assert sink.bodies == ["a", "b", "c"]
    assert client.counts() == (0, 0)


@pytest.mark.rule("IF-20")
def test_listener_can_pause_its_own_queue(client: Client, connection: Connection) -> None:
    """The listener's current message is acknowledged, and no further message arrives until the resume."""
    sent = send(connection)
    received: list[str | None] = []

    def listen(message: Message) -> None:
        received.append(message.text)
        if len(received) == 3:
            connection.administration.pause_consumption("q")

    with connection.create_session() as session:
        session.create_consumer("q", prefetch=10, listener=listen)
        wait_until(lambda: client.counts() == (MESSAGE_COUNT - 3, 0))
        assert received == sent[:3]
        client.admin.resume_consumption("q")
        wait_until(lambda: client.counts() == (0, 0))
    assert received == sent


@pytest.mark.rule("IF-20")
def test_handler_can_pause_its_own_queue() -> None:
    handled: list[str | None] = []
    worker = Worker()

    @worker.trigger("queue:///q", prefetch=12)
    def handle(message: Message) -> None:
        handled.append(message.text)
        if len(handled) == 3:
            with connect(config_of(worker).url or "") as connection:
                connection.administration.pause_consumption("q")

    with TestBroker(worker) as broker, connect(broker.url) as connection:
        sent = send(connection)
        admin = connection.administration
        wait_until(lambda: len(handled) == 3)
        wait_until(lambda: admin.statistics("q").messages_current == MESSAGE_COUNT - 3)
        wait_until(lambda: admin.statistics("q").messages_pending == 0)
        assert handled == sent[:3]
        admin.resume_consumption("q")
        wait_until(lambda: len(handled) == MESSAGE_COUNT)
    assert handled == sent


@pytest.mark.rule("IF-20")
@pytest.mark.parametrize("prefetch", [0, 1, 10])
def test_consumer_iteration_continues_after_resume(client: Client, connection: Connection, prefetch: int) -> None:
    sent = send(connection)
    received: list[tuple[str | None, int]] = []

    def iterate() -> None:
        with connection.create_session() as session, session.create_consumer("q", prefetch=prefetch) as consumer:
            for message in consumer:
                received.append((message.text, message.delivery_count))
                if len(received) == MESSAGE_COUNT:
                    return

    client.admin.pause_consumption("q")
    iterating = Background(iterate)
    wait_until(lambda: client.stats().consumers_current == 1)
    for _ in range(20):
        client.admin.resume_consumption("q")
        client.admin.pause_consumption("q")
    client.admin.resume_consumption("q")
    iterating.result()
    assert received == [(text, 1) for text in sent]
