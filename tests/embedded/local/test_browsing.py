"""Tests that a browser lists only visible messages and changes nothing (IF-11)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from jmsclient.errors import (
    InvalidDestinationError,
)
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Arrival
from jmsclient_embedded.local.receiver import EmbeddedReceiver
from tests.support.embedded.client import Client, Connect, RecordingSink, content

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


# -- browsing ------------------------------------------------------------------------------------------------------------


def test_browse_lists_visible_messages_without_side_effects(
    timed_client: Client, connect: Connect, url: str, clock: ManualClock
) -> None:
    timed_client.send("a", "held", content("unborn", delivery_time=clock.wall() + 10), content("high", priority=9))
    tx = connect(url, clock, transacted=True)
    tx.send("uncommitted")
    timed_client.receiver(demand=1, selector="JMSPriority = 9")[1].wait(1)
    before = timed_client.stats()
    assert timed_client.bodies() == ["a", "held"]
    assert timed_client.bodies() == ["a", "held"]
    assert timed_client.stats() == before
    browser, sink = timed_client.receiver(kind="browse", demand=5, selector="JMSMessageID is not null")
    browser.drain(None)
    assert sink.bodies == ["a", "held"]
    assert all(arrival.settled for arrival in sink.arrivals)
    browser.settle(sink.arrivals, RETRY)
    assert timed_client.stats() == before


def test_browser_delivers_only_requested_number_of_messages(client: Client) -> None:
    """When `drain` returns, the browser has delivered the messages that were visible at its start, up to the requested number."""
    client.send(*map(str, range(10)))
    slow: list[int] = []

    def on_batch(batch: list[Arrival]) -> None:
        slow.append(len(batch))

    browser, sink = client.receiver(kind="browse", on_batch=on_batch)
    browser.request(3)
    browser.drain(None)
    assert sink.bodies == ["0", "1", "2"]
    browser.request(100)
    browser.drain(None)
    assert sink.bodies == [str(number) for number in range(10)]
    assert slow == [3, 7]


def test_browser_skips_messages_consumed_while_browsing(client: Client) -> None:
    client.send("a", "b", "c")
    browser, sink = client.receiver(kind="browse", demand=1)
    browser.drain(None)
    receiver, arrivals = client.take(2)
    browser.request(5)
    browser.drain(None)
    assert sink.bodies == ["a", "c"]
    receiver.settle(arrivals, RELEASE)


def test_topic_cannot_be_browsed(client: Client) -> None:
    client.send("a", queue=TOPIC)
    with pytest.raises(InvalidDestinationError):
        client.receiver(TOPIC, kind="browse")


@pytest.mark.parametrize(("place", "kind"), [("q", "topic"), ("q", "durable"), (TOPIC, "queue")])
def test_receiver_kind_must_match_destination_type(client: Client, place: str, kind: str) -> None:
    with pytest.raises(InvalidDestinationError):
        client.receiver(place, kind=kind, name="s")


@pytest.mark.parametrize("how", ["failed", "moved"])
def test_persistent_message_is_stored_when_it_moves_from_a_non_durable_subscription_to_a_queue(
    connect: Connect, file: Path, how: str
) -> None:
    """A non-durable subscription stores no messages, so the target queue must store a persistent message on arrival (T15, T17)."""
    url = f"embedded:?store={file}"
    client = connect(url)
    client.admin.create_topic("t", redelivery_limit=0)
    client.admin.create_queue("DLQ")
    receiver, sink = subscribe(client, "topic", demand=2 if how == "failed" else 0)
    client.send("p", content("n", persistent=False), queue=TOPIC)
    if how == "failed":
        sink.wait(2)
        receiver.settle(sink.arrivals, RETRY)
        client.session.flush(None)
    else:
        client.admin.pause_consumption(TOPIC)
        client.admin.move(TOPIC, "DLQ")
    assert client.bodies("DLQ") == ["p", "n"]
    client.transport.close(None)
    assert connect(url).bodies("DLQ") == ["p"]
