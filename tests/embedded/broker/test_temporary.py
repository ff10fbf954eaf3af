"""Tests the ownership and lifetime of temporary destinations (Jakarta Messaging 4.4.4)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from jmsclient import connect as connect_public
from jmsclient.destination import Destination, Queue
from jmsclient.errors import (
    IllegalStateError,
    InvalidDestinationError,
    ResourceAllocationError,
)
from jmsclient.transport.contract import ACCEPT
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from tests.support.embedded.client import Background, Client, Connect, RecordingSink, in_thread
from tests.support.embedded.invariants import check
from tests.support.waiting import wait_until


def take(sink: RecordingSink, receiver: EmbeddedReceiver, number: int) -> list[object]:
    """Receive and acknowledge `number` messages, and return their bodies."""
    start = len(sink.arrivals)
    receiver.request(number)
    arrivals = sink.wait(start + number)[start:]
    receiver.settle(arrivals, ACCEPT)
    return [arrival.content.body() for arrival in arrivals]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


# -- temporary destinations ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_only_owning_connection_consumes_from_temporary_destination(client: Client, connect: Connect, kind: Any) -> None:
    destination = client.session.create_temporary(kind, None)
    other = connect()
    with pytest.raises(InvalidDestinationError):
        other.receiver(destination, kind=kind)
    receiver, sink = client.receiver(destination, kind=kind, demand=1)
    other.send("a", queue=destination)
    sink.wait(1)
    receiver.settle(sink.arrivals, ACCEPT)
    with pytest.raises(IllegalStateError):
        client.session.delete_temporary(destination, None)
    receiver.close(None)
    client.session.flush(None)
    client.session.delete_temporary(destination, None)
    client.session.delete_temporary(destination, None)
    for call in (lambda: other.send("b", queue=destination), lambda: client.receiver(destination, kind=kind)):
        with pytest.raises(InvalidDestinationError):
            call()
    assert client.admin.destinations() == []


@pytest.mark.parametrize("kind", ["durable", "shared_durable"])
def test_temporary_topic_rejects_durable_subscriptions(client: Client, kind: str) -> None:
    destination = client.session.create_temporary("topic", None)
    with pytest.raises(InvalidDestinationError):
        client.receiver(destination, kind=kind, name="s")


@pytest.mark.parametrize("how", ["close", "lose"])
@pytest.mark.parametrize("state", ["waiting", "uncommitted", "received", "blocked"])
def test_temporary_destination_is_deleted_with_its_connection(client: Client, connect: Connect, how: str, state: str) -> None:
    """The destination is deleted even if it has queued, uncommitted or received messages, or a blocked sender."""
    owner = connect()
    destination: Destination = owner.session.create_temporary("queue", None)
    tx = connect(transacted=True)
    blocked = None
    if state == "waiting":
        client.send("a", queue=destination)
    elif state == "uncommitted":
        tx.send("a", queue=destination)
    elif state == "received":
        client.send("a", queue=destination)
        owner.take(1, destination, hand_over=True)
    else:
        owner.admin.create_quota("one", messages_maximum=1)
        owner.broker.executor.call(lambda: _apply_quota(owner, destination))
        client.send("a", queue=destination)
        blocked = Background(lambda: client.send("b", queue=destination))
        wait_until(lambda: owner.admin.statistics(destination).blocked_senders == 1)
    in_thread(lambda: owner.transport.close(None) if how == "close" else owner.transport.lose())
    if how == "lose":
        assert owner.listener.connection_lost.wait(30)
    if blocked is not None:
        with pytest.raises(ResourceAllocationError):
            blocked.result()
    with pytest.raises(InvalidDestinationError):
        client.send("late", queue=destination)
    tx.commit()
    check(client.broker)
    assert destination not in client.admin.destinations()


def _apply_quota(owner: Client, destination: Destination) -> None:
    catalogue = owner.broker.catalogue
    dispatch_queue = catalogue.existing(destination)
    settings = replace(dispatch_queue.settings, quota="one")
    catalogue._apply_settings(dispatch_queue, [dispatch_queue.queue], settings, catalogue.quotas["one"])  # type: ignore[union-attr]
    dispatch_queue.refresh()  # type: ignore[union-attr]


def test_temporary_queue_is_not_stored(connect: Connect, file: Path) -> None:
    url = f"embedded:?store={file}"
    client = connect(url)
    destination = client.session.create_temporary("queue", None)
    client.send("a", queue=destination)
    background = connect(url)
    client.transport.close(None)
    background.transport.close(None)
    again = connect(url)
    assert again.admin.destinations() == []


def test_temporary_name_cannot_create_regular_queue(client: Client) -> None:
    name = client.session.create_temporary("queue", None).name + "x"
    calls: list[Callable[[], object]] = [
        lambda: client.send("a", queue=Queue(name)),
        lambda: client.receiver(Queue(name)),
        lambda: client.admin.create_queue(name),
    ]
    for call in calls:
        with pytest.raises(InvalidDestinationError):
            call()


def test_request_reply_works_with_temporary_queue(url: str, client: Client) -> None:
    with connect_public(url) as requester, connect_public(url) as responder:
        with requester.create_session() as session, responder.create_session() as service:
            reply_queue = session.create_temporary_queue()
            session.create_producer("requests").send("what?", reply_to=reply_queue)
            request = service.create_consumer("requests").receive(5)
            assert request is not None
            assert request.reply_to is not None
            service.create_producer(request.reply_to).send("that!")
            reply = session.create_consumer(reply_queue).receive(5)
            assert reply is not None
            assert reply.text == "that!"
        assert len(client.admin.destinations()) == 2
    wait_until(lambda: [destination.name for destination in client.admin.destinations()] == ["requests"])
