"""Temporary destinations, and request and reply (Jakarta Messaging 6.2.2 to 6.2.4)."""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from jmsclient import (
    Connection,
    IllegalStateError,
    InvalidDestinationError,
    Message,
    Queue,
    Session,
    TemporaryQueue,
    UnsupportedFeatureError,
    connect,
)
from jmsclient.testing.scripted.backend import ScriptedBackend
from tests.support.waiting import wait_until

Put = Callable[..., list[str]]


@pytest.fixture
def session(connection: Connection) -> Session:
    return connection.create_session()


def test_reply_arrives_on_temporary_queue(session: Session, other: Connection) -> None:
    """The reply goes to the temporary queue that the request names, and carries the id of the request."""
    server_session = other.create_session()

    def answer(message: Message) -> None:
        assert message.reply_to is not None
        producer.send(str(message.text).upper(), destination=message.reply_to, correlation_id=message.message_id)

    producer = other.create_session().create_producer()
    server_session.create_consumer("questions", listener=answer)

    replies = session.create_temporary_queue()
    request_id = session.create_producer("questions").send("how much?", reply_to=replies)
    reply = session.create_consumer(replies).receive(5)
    assert reply is not None
    assert (reply.text, reply.correlation_id) == ("HOW MUCH?", request_id)


def test_each_temporary_queue_is_unique(session: Session) -> None:
    first, second = session.create_temporary_queue(), session.create_temporary_queue()
    assert isinstance(first, TemporaryQueue)
    assert isinstance(first, Queue)
    assert first.address != second.address
    assert first != second


def test_only_creating_connection_consumes_from_temporary_queue(
    connection: Connection, session: Session, other: Connection
) -> None:
    """The restriction applies to both the object and its name. Any connection may send."""
    replies = session.create_temporary_queue()
    foreign_session = other.create_session()
    for destination in (replies, str(replies)):
        with pytest.raises(InvalidDestinationError):
            foreign_session.create_consumer(destination)
    foreign_session.create_producer(replies).send("a")
    sibling = connection.create_session()
    received = sibling.create_consumer(replies).receive(10)
    assert received is not None


def test_delete_is_refused_until_consumers_close(session: Session) -> None:
    replies = session.create_temporary_queue()
    consumer = session.create_consumer(replies)
    with pytest.raises(IllegalStateError):
        replies.delete()
    consumer.close()
    replies.delete()
    replies.delete()


def test_temporary_queue_is_deleted_with_its_connection(url: str, other: Connection) -> None:
    with connect(url) as connection:
        session = connection.create_session()
        replies = session.create_temporary_queue()
        session.close()
        other.create_session().create_producer(replies).send("a")
        with connection.create_session() as second:
            assert second.create_consumer(replies).receive(10) is not None  # the queue outlives the session that created it
        other.create_session().create_producer(replies).send("b")
    replies.delete()  # has no effect after the connection has closed
    with pytest.raises(InvalidDestinationError, match="temporary"):
        other.create_session().create_consumer(replies)


def test_create_temporary_queue_on_busy_session_is_refused(session: Session) -> None:
    consumer = session.create_consumer("Q")
    waiting = threading.Thread(target=consumer.receive)
    waiting.start()
    wait_until(lambda: session._core.guard.active_thread)
    with pytest.raises(IllegalStateError, match="not thread-safe"):
        session.create_temporary_queue()
    consumer.close()
    waiting.join(20)


def test_temporary_topic_requires_topic_support() -> None:
    with ScriptedBackend() as backend, connect(backend.url) as connection, pytest.raises(UnsupportedFeatureError, match="topics"):
        connection.create_session().create_temporary_topic()
