"""Tests redelivery, quotas, pauses and management for subscriptions, and ending a subscription with messages in flight.

Covers T4 to T17, IF-9, IF-31 and IF-35.
"""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

from jmsclient.errors import (
    DestinationPausedError,
    IllegalStateError,
    InvalidDestinationError,
    ResourceAllocationError,
)
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from tests.support.embedded.client import Background, Client, Connect, RecordingSink, content
from tests.support.embedded.invariants import check
from tests.support.waiting import wait_until

TOPIC = "topic:///t"


def subscribe(client: Client, kind: str, name: str | None = "s", *, demand: int = 0, **spec: Any) -> Any:
    return client.receiver(TOPIC, kind=kind, name=None if kind == "topic" else name, demand=demand, **spec)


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


# -- messages in flight on subscriptions -----------------------------------------------------------------------------


def test_topic_redelivery_limit_dead_letters_message(client: Client, connect: Connect) -> None:
    client.admin.create_topic("t", redelivery_limit=1)
    receiver, sink = subscribe(client, "durable", demand=1)
    client.send("a", queue=TOPIC)
    for turn in (1, 2):
        sink.wait(turn)
        assert sink.arrivals[-1].delivery_count == turn
        sink.arrivals[-1].handed_over = True
        receiver.settle(sink.arrivals[-1:], RETRY)
        receiver.request(1)
    client.session.flush(None)
    assert client.bodies("DLQ") == ["a"]
    _, (arrival,) = client.take(1, "DLQ")
    assert arrival.content.properties()["JMS_jmsclient_original_destination"] == "topic:///t"


@pytest.mark.rule("IF-9")
def test_ended_subscription_is_removed_with_its_session(connect: Connect) -> None:
    """An ended subscription leaves no dispatch queue, quota usage or message owner behind."""
    client, other = connect(), connect()
    client.admin.create_topic("t", messages_maximum=3)
    for end in ("session", "acknowledge", "lose"):
        subscriber = connect()
        receiver, sink = subscribe(subscriber, "topic", demand=2)
        client.send("a", "b", "c", queue=TOPIC, room=0)
        sink.wait(2)
        for arrival in sink.arrivals:
            arrival.handed_over = True
        receiver.close(None)
        if end == "acknowledge":
            receiver.settle(sink.arrivals, ACCEPT)
            subscriber.session.flush(None)
            subscriber.session.close(None)
        elif end == "session":
            subscriber.session.close(None)
        else:
            subscriber.transport.lose()
        check(other.broker)
        assert len(other.broker.dispatcher.queues) == 0
        assert len(other.broker.topics.subscriptions) == 0
        subscribe(other, "topic")[0].close(None)


def test_topic_honours_expiration_and_delivery_time(timed_client: Client, clock: ManualClock) -> None:
    receiver, sink = subscribe(timed_client, "topic")
    timed_client.send(content("a", expiration=clock.wall() + 1), content("b", delivery_time=clock.wall() + 5), queue=TOPIC)
    clock.advance(6)
    wait_until(lambda: timed_client.stats(TOPIC).pending_by_kind.unborn == 0)
    assert take(sink, receiver, 1) == ["b"]


def test_topic_delivers_only_committed_messages(client: Client, connect: Connect) -> None:
    tx = connect(transacted=True)
    _, sink = subscribe(client, "topic", demand=5)
    tx.send("a", queue=TOPIC)
    assert client.stats(TOPIC).pending_by_kind.uncommitted_sent == 1
    tx.rollback()
    tx.send("b", queue=TOPIC)
    tx.commit()
    sink.wait(1)
    assert sink.bodies == ["b"]


@pytest.mark.rule("IF-31")
def test_topic_quota_counts_each_copy(client: Client, connect: Connect) -> None:
    client.admin.create_topic("t", messages_maximum=4)
    first, first_sink = subscribe(client, "durable", "d1")
    second, second_sink = subscribe(client, "durable", "d2")
    client.send("a", "b", queue=TOPIC, room=0)
    with pytest.raises(ResourceAllocationError):
        client.send("c", queue=TOPIC, room=0)
    sending = Background(lambda: connect().send("c", queue=TOPIC))
    wait_until(lambda: client.stats(TOPIC).blocked_senders == 1)
    assert take(first_sink, first, 1) == ["a"]
    client.session.flush(None)
    assert client.stats(TOPIC).blocked_senders == 1  # the quota has space for one copy, but the send needs two
    assert take(second_sink, second, 1) == ["a"]
    sending.result()
    assert client.stats(TOPIC).messages_current == 4


@pytest.mark.rule("IF-31")
def test_topic_without_subscriptions_ignores_quota(client: Client) -> None:
    client.admin.create_topic("t", messages_maximum=1)
    client.send("a", "b", "c", queue=TOPIC, room=0)
    assert client.counts(TOPIC) == (0, 0)


@pytest.mark.rule("IF-31")
def test_ending_subscription_frees_quota(client: Client, connect: Connect) -> None:
    client.admin.create_topic("t", messages_maximum=2)
    receiver, _ = subscribe(client, "topic")
    _, sink = subscribe(client, "durable", demand=1)
    client.send("a", queue=TOPIC)
    sending = Background(lambda: connect().send("b", queue=TOPIC))
    wait_until(lambda: client.stats(TOPIC).blocked_senders == 1)
    receiver.close(None)
    sending.result()
    assert client.stats(TOPIC).messages_received == 2
    assert sink.bodies == ["a"]


def test_pauses_apply_to_all_topic_subscriptions(client: Client, connect: Connect) -> None:
    tx = connect(transacted=True)
    receiver, sink = subscribe(client, "durable", demand=10)
    tx.send("a", queue=TOPIC)
    client.admin.pause_production(TOPIC)
    with pytest.raises(DestinationPausedError):
        client.send("b", queue=TOPIC)
    client.admin.pause_consumption(TOPIC)
    tx.commit()
    assert client.counts(TOPIC) == (1, 0)
    client.admin.resume_production(TOPIC)
    client.admin.pause_insertion(TOPIC)
    with pytest.raises(DestinationPausedError):
        client.send("b", queue=TOPIC)
    _, late = client.receiver(TOPIC, kind="durable", name="late", demand=5)
    client.admin.resume_insertion(TOPIC)
    client.send("b", queue=TOPIC)
    assert client.stats(TOPIC).consumption_paused is True
    assert client.counts(TOPIC) == (3, 0)
    assert (sink.arrivals, late.arrivals) == ([], [])
    client.admin.resume_consumption(TOPIC)
    sink.wait(2)
    late.wait(1)
    assert (sink.bodies, late.bodies) == (["a", "b"], ["b"])
    receiver.settle(sink.arrivals, RELEASE)


@pytest.mark.rule("IF-35")
def test_move_delete_and_drain_apply_to_all_subscriptions(client: Client) -> None:
    client.admin.create_queue("target")
    for name in ("d1", "d2"):
        subscribe(client, "durable", name)[0].close(None)
    client.send(*(content(str(number), message_id=f"ID:{number}") for number in range(3)), queue=TOPIC)
    client.admin.pause_consumption(TOPIC)
    assert client.admin.delete(TOPIC, message_ids=["ID:0"]).done == ("ID:0", "ID:0")
    assert client.admin.move(TOPIC, "target", message_ids=["ID:1"]).done == ("ID:1", "ID:1")
    assert client.bodies("target") == ["1", "1"]
    assert client.admin.drain(TOPIC).done == ("ID:2", "ID:2")
    assert client.counts(TOPIC) == (0, 0)


def test_deleting_topic_removes_its_idle_subscriptions(client: Client, file: Path) -> None:
    receiver, _ = subscribe(client, "durable")
    with pytest.raises(IllegalStateError):
        client.admin.delete_destination(TOPIC)
    receiver.close(None)
    client.send("a", queue=TOPIC)
    client.admin.delete_destination(TOPIC)
    assert client.admin.destinations() == []
    with pytest.raises(InvalidDestinationError):
        client.session.unsubscribe("s", None)
    check(client.broker)


# -- subscriptions that end with unacknowledged messages -------------------------------------------------------------


def test_durable_subscription_with_unacknowledged_messages_cannot_be_recreated(connect: Connect) -> None:
    """Like `unsubscribe`, recreating is rejected while a session holds messages of the subscription (Jakarta Messaging 4.11.3,
    8.7).
    """
    client = connect(client_id="c1")
    receiver, sink = subscribe(client, "durable", demand=1)
    client.send("a", "b", queue=TOPIC)
    sink.wait(1)
    receiver.close(None)
    with pytest.raises(IllegalStateError, match="not acknowledged"):
        subscribe(client, "durable", selector="1 = 1")
    assert client.counts(TOPIC) == (1, 1)
    receiver.settle(sink.arrivals, ACCEPT)
    again, _ = subscribe(client, "durable", selector="1 = 1")
    again.close(None)
    assert client.counts(TOPIC) == (0, 0)


@pytest.mark.parametrize("end", ["accept", "close", "lose"])
def test_reused_shared_subscription_name_starts_empty(connect: Connect, end: str) -> None:
    """Unacknowledged messages of the old subscription do not enter the new subscription."""
    client, other = connect(), connect()
    receiver, sink = subscribe(client, "shared", demand=1)
    other.send("a", "b", queue=TOPIC)
    sink.wait(1)
    receiver.close(None)
    fresh, theirs = subscribe(other, "shared", demand=5)
    other.send("c", queue=TOPIC)
    theirs.wait(1)
    if end == "accept":
        receiver.settle(sink.arrivals, ACCEPT)
        client.session.close(None)
    elif end == "close":
        client.session.close(None)
    else:
        client.transport.lose()
    check(other.broker)
    fresh.settle(theirs.arrivals, ACCEPT)
    other.session.flush(None)
    assert theirs.bodies == ["c"]
    assert other.counts(TOPIC) == (0, 0)
    fresh.close(None)
    assert len(other.broker.dispatcher.queues) == 0


@pytest.mark.rule("IF-28")
def test_subscription_is_removed_if_its_connection_is_lost_while_its_last_message_commits(
    connect: Connect, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"embedded:?store={file}"
    client, tx = connect(url), connect(url, transacted=True)
    client.admin.create_topic("t", messages_maximum=1)
    receiver, sink = subscribe(tx, "topic", demand=1)
    client.send("a", queue=TOPIC)
    sink.wait(1)
    receiver.settle(sink.arrivals, ACCEPT)
    tx.send("out")
    store = client.broker.store
    assert store is not None
    write, begun, proceed = store.write, threading.Event(), threading.Event()

    def slow(changes: Any) -> None:
        begun.set()
        assert proceed.wait(60)
        write(changes)

    monkeypatch.setattr(store, "write", slow)
    committing = Background(tx.commit)
    assert begun.wait(30)
    tx.transport.lose()
    proceed.set()
    committing.result()
    wait_until(lambda: client.bodies() == ["out"])
    assert list(client.broker.dispatcher.queues) == ["q"]
    subscribe(client, "topic")
    client.send("b", queue=TOPIC, room=0)


def test_resume_admits_blocked_sender_after_unsubscribe(connect: Connect) -> None:
    client, other = connect(client_id="c1"), connect()
    client.admin.create_topic("t", messages_maximum=1)
    subscribe(client, "durable")[0].close(None)
    client.send("a", queue=TOPIC)
    for where in (TOPIC, None):
        sending = Background(lambda: other.send("b", queue=TOPIC))
        wait_until(lambda: client.stats(TOPIC).blocked_senders == 1)
        client.admin.pause_insertion(where)
        client.session.unsubscribe("s", None)
        assert client.stats(TOPIC).blocked_senders == 1
        client.admin.resume_insertion(where)
        sending.result()
        subscribe(client, "durable")[0].close(None)
        client.send("a", queue=TOPIC)
