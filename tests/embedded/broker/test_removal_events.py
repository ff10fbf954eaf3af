"""Tests that the broker reports the id, queue and reason of every message that it removes unprocessed (T15, T16, T17)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from jmsclient.events import Event
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import RETRY, Outcome, Verb
from tests.support.embedded.client import Client, Connect, content
from tests.support.waiting import wait_until

TOPIC = "topic:///t"


def expire(client: Client, clock: ManualClock) -> None:
    client.send(*(content(body, expiration=clock.wall() + 5) for body in ("a", "b")))
    clock.advance(31)


def fail_too_often(client: Client, clock: ManualClock) -> None:
    client.admin.create_queue("q", redelivery_limit=0, error_destination=None)
    client.send("a", "b")
    receiver, sink = client.receiver(demand=2)
    receiver.settle(sink.wait(2), Outcome(verb=Verb.RETRY, reason="no stock"))


def dead_letter(client: Client, clock: ManualClock) -> None:
    client.admin.create_queue("q", redelivery_limit=0)
    client.send("a", "b")
    receiver, sink = client.receiver(demand=2)
    receiver.settle(sink.wait(2), RETRY)


def drain(client: Client, clock: ManualClock) -> None:
    client.send("a", "b")
    client.admin.pause_consumption("q")
    client.admin.drain("q")


def delete_queue(client: Client, clock: ManualClock) -> None:
    client.send("a", "b")
    client.admin.delete_destination("q")


def unsubscribe(client: Client, clock: ManualClock) -> None:
    client.receiver(TOPIC, kind="durable", name="s")[0].close(None)
    client.send("a", "b", queue=TOPIC)
    client.session.unsubscribe("s", None)


def recreate_subscription(client: Client, clock: ManualClock) -> None:
    client.receiver(TOPIC, kind="durable", name="s")[0].close(None)
    client.send("a", "b", queue=TOPIC)
    client.receiver(TOPIC, kind="durable", name="s", selector="n = 1")


@pytest.mark.parametrize(
    ("lose", "name", "words"),
    [
        (expire, "messages_expired", "2 messages of q expired: "),
        (fail_too_often, "messages_discarded", "discarded (redelivery limit reached: no stock; it has no error destination): "),
        (dead_letter, "messages_dead_lettered", "moved to 'DLQ' (redelivery limit reached): "),
        (drain, "messages_deleted", "of q deleted by management: "),
        (delete_queue, "messages_deleted", "of q deleted with their queue or subscription: "),
        (unsubscribe, "messages_deleted", "of topic:///t deleted with their queue or subscription: "),
        (recreate_subscription, "messages_deleted", "of topic:///t deleted with their queue or subscription: "),
    ],
)
def test_removal_event_reports_message_ids_and_reason(
    lose: Callable[[Client, ManualClock], None], name: str, words: str, connect: Connect, clock: ManualClock, events: list[Event]
) -> None:
    client = connect(clock=clock, client_id="c1")
    lose(client, clock)
    wait_until(lambda: any(event.name == name for event in events))
    (removal,) = [event for event in events if event.name == name]
    ids = removal.fields["message_ids"]
    assert (len(set(ids)), removal.fields["count"]) == (2, 2)
    assert words in removal.text
    assert removal.text.endswith(", ".join(ids))


@pytest.mark.slow
def test_mass_deletion_events_are_batched(client: Client, events: list[Event]) -> None:
    number = 100_000
    client.send(*map(str, range(number)))
    client.admin.pause_consumption("q")
    client.admin.drain("q")
    wait_until(lambda: sum(event.fields["count"] for event in events if event.name == "messages_deleted") == number)
    assert sum(event.name == "messages_deleted" for event in events) == number / 50


def test_closing_non_durable_subscription_emits_no_event(client: Client, events: list[Event]) -> None:
    receiver, _ = client.receiver(TOPIC, kind="topic")
    client.send("a", queue=TOPIC)
    receiver.close(None)
    client.session.flush(None)
    assert [event.name for event in events] == []
