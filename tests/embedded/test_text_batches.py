"""Tests that a `send_many` batch of texts behaves like individually sent messages (IF-7, IF-15, IF-31, T4, T7, T10)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from jmsclient import AcknowledgeMode, Connection, MessageConsumer, MessageProducer, SendError
from jmsclient import connect as connect_public
from jmsclient.message import Texts
from jmsclient_embedded.pauses import PauseKind
from tests.support.embedded.client import Client, in_thread

BODIES = [f"b{number}" for number in range(300)]


@pytest.fixture(autouse=True)
def _create_queue(client: Client) -> None:
    client.admin.create_queue("q")


def send_many(connection: Connection, bodies: list[Any], destination: str = "queue:///q", **how: Any) -> list[str]:
    """Send from a worker thread and return the ids. The broker's thread would perform a send of the main thread."""
    ids: list[str] = []

    def send() -> None:
        with connection.create_session() as session:
            ids.extend(session.create_producer(destination, **{"persistent": False, **how}).send_many(bodies))

    in_thread(send)
    return ids


def open_producer(connection: Connection) -> MessageProducer:
    """Return a producer that has already opened its sender."""
    producer = connection.create_session().create_producer("q", persistent=False)
    in_thread(lambda: producer.send("opened"))
    return producer


def take(consumer: MessageConsumer, number: int) -> list[tuple[str | None, object]]:
    messages = [consumer.receive(5) for _ in range(number)]
    return [(message.message_id, message.body) for message in messages if message is not None]


def bodies(consumer: MessageConsumer, number: int) -> list[object]:
    return [body for _, body in take(consumer, number)]


def queued_batches(client: Client) -> int:
    """Return the number of queued batches that have not been expanded into messages."""
    return sum(isinstance(item, Texts) for new in client.broker.dispatcher.queues["q"].queue._ready._new for item in new)


def test_text_batch_is_consumed_in_order(client: Client, connection: Connection) -> None:
    ids = send_many(connection, BODIES)
    assert queued_batches(client) == 2
    consumer = connection.create_session().create_consumer("q", prefetch=7)
    assert take(consumer, 300) == list(zip(ids, BODIES, strict=True))
    assert client.counts() == (0, 0)
    assert queued_batches(client) == 0


@pytest.mark.rule("IF-15")
def test_text_batch_is_counted_without_being_expanded(client: Client, connection: Connection) -> None:
    send_many(connection, ["a", "\u00e4", "ccc"])
    stats = client.admin.statistics("q")
    assert (stats.messages_current, stats.messages_received, stats.messages_high) == (3, 3, 3)
    assert (stats.bytes_current, stats.bytes_received, stats.bytes_high) == (6, 6, 6)
    assert queued_batches(client) == 1
    client.admin.pause_consumption("q")
    client.admin.drain("q")
    stats = client.stats()
    assert (stats.messages_current, stats.bytes_current, stats.messages_deleted) == (0, 0, 3)


def test_browsing_text_batch_preserves_messages_and_order(client: Client, connection: Connection) -> None:
    ids = send_many(connection, BODIES)
    first = connection.create_session().create_consumer("q", prefetch=3)
    assert bodies(first, 10) == BODIES[:10]
    first.close()
    assert [info.message_id for info in client.admin.messages("q")] == ids[10:]
    assert client.bodies() == BODIES[10:]
    send_many(connection, ["last"])
    assert bodies(connection.create_session().create_consumer("q"), 291) == [*BODIES[10:], "last"]


def test_text_batches_keep_order_with_other_messages(client: Client, connection: Connection) -> None:
    session = connection.create_session()
    producer = session.create_producer("q", persistent=False)
    batches: list[list[str | bytes]] = [["a", "b"], [b"c"], ["d", "e"], ["f", b"g"], ["h"]]
    for batch in batches:
        producer.send_many(batch)
    producer.send("i", priority=9)
    send_many(connection, ["j", "k"], priority=9)
    send_many(connection, ["l", "m"])
    actual = bodies(session.create_consumer("q", prefetch=2), 13)
    assert actual == ["i", "j", "k", "a", "b", b"c", "d", "e", "f", b"g", "h", "l", "m"]
    assert client.counts() == (0, 0)


def test_requeued_texts_precede_waiting_texts(client: Client, connection: Connection) -> None:
    send_many(connection, BODIES)
    with connection.create_session(AcknowledgeMode.CLIENT) as session:
        assert bodies(session.create_consumer("q", prefetch=4), 6) == BODIES[:6]
    send_many(connection, ["last"])
    assert bodies(connection.create_session().create_consumer("q"), 301) == [*BODIES, "last"]


@pytest.mark.rule("IF-31")
def test_text_batch_over_quota_reports_unsent_messages(client: Client, connection: Connection) -> None:
    client.admin.create_queue("narrow", messages_maximum=100)
    with connection.create_session() as session:
        producer = session.create_producer("queue:///narrow", persistent=False, send_timeout=0.0)
        with pytest.raises(SendError) as caught:
            producer.send_many(BODIES[:150])
    assert (len(caught.value.confirmed), len(caught.value.unsent)) == (100, 50)
    assert client.bodies("narrow") == BODIES[:100]


@pytest.mark.rule("IF-30")
def test_overrides_apply_to_every_message_in_text_batch(client: Client, connection: Connection) -> None:
    client.admin.create_queue("over", time_to_live_override=100.0, priority_override=7)
    send_many(connection, ["a", "b"], "queue:///over")
    messages = [connection.create_session().create_consumer("queue:///over", prefetch=0).receive(5) for _ in range(2)]
    assert [(message.body, message.priority, message.expiration is None) for message in messages if message] == [
        ("a", 7, False),
        ("b", 7, False),
    ]


def test_concurrent_insertion_pause_withholds_text_batch(client: Client, connection: Connection) -> None:
    dispatch_queue, producer = client.broker.dispatcher.queues["q"], open_producer(connection)
    with client.broker.executor.lock:
        in_thread(lambda: producer.send_many(["a", "b"]))
        client.broker.pause_control.change(
            dispatch_queue.flags, [dispatch_queue], dispatch_queue.destination, PauseKind.INSERTION, True
        )
    client.broker.executor.drain_pending()
    assert client.counts() == (1, 2)
    client.admin.resume_insertion("q")
    assert client.bodies() == ["opened", "a", "b"]


@pytest.mark.rule("IF-5")
def test_selector_filters_text_batches(client: Client, connection: Connection) -> None:
    session = connection.create_session()
    send_many(connection, ["a", "b"], priority=2)
    high = session.create_consumer("q", "JMSPriority > 5")
    send_many(connection, ["c", "d"], priority=3)
    send_many(connection, ["e", "f"], priority=8)
    assert bodies(high, 2) == ["e", "f"]
    assert bodies(session.create_consumer("q"), 4) == ["c", "d", "a", "b"]


def test_topic_delivers_text_batch_to_each_subscriber(connection: Connection) -> None:
    consumers = [connection.create_session().create_consumer("topic:///t") for _ in range(2)]
    send_many(connection, BODIES[:20], "topic:///t")
    assert [bodies(consumer, 20) for consumer in consumers] == [BODIES[:20]] * 2


def test_text_batch_joins_transaction(client: Client, connection: Connection) -> None:
    session = connection.create_session(AcknowledgeMode.TRANSACTED)
    producer = session.create_producer("q", persistent=False)
    producer.send_many(["gone", "gone"])
    session.rollback()
    producer.send_many(["a", "b"])
    assert client.bodies() == []
    session.commit()
    assert client.bodies() == ["a", "b"]


@pytest.mark.rule("IF-7")
@pytest.mark.parametrize("persistent", [True, False])
def test_only_persistent_text_batch_survives_restart(tmp_path: Path, persistent: bool) -> None:
    url = f"embedded:?store={tmp_path / 'texts.db'}"
    with connect_public(url) as connection:
        ids = send_many(connection, BODIES, persistent=persistent)
    with connect_public(url) as connection:
        actual = take(connection.create_session().create_consumer("q"), 300 if persistent else 0)
        assert actual == (list(zip(ids, BODIES, strict=True)) if persistent else [])
        assert connection.create_session().create_consumer("q").receive(0) is None


def test_deferred_text_batches_are_enqueued_in_order(client: Client, connection: Connection) -> None:
    """The batches are sent while another thread holds the broker's lock and pauses production. See test_deferred_puts.py."""
    dispatch_queue, producer = client.broker.dispatcher.queues["q"], open_producer(connection)
    batches: list[list[str | bytes]] = [["a", "b"], [b"c", "d"], [b"e"], ["f"]]
    with client.broker.executor.lock:
        in_thread(lambda: [producer.send_many(batch) for batch in batches])
        client.broker.pause_control.change(
            dispatch_queue.flags, [dispatch_queue], dispatch_queue.destination, PauseKind.PRODUCTION, True
        )
        assert dispatch_queue.queue.stats.visible == 1
    client.broker.executor.drain_pending()
    assert client.bodies() == ["opened", "a", "b", b"c", "d", b"e", "f"]
