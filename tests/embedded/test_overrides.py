"""Tests destination overrides of message headers, priority order, and threshold events."""

from __future__ import annotations

from typing import Any

import pytest

from jmsclient.events import Event
from jmsclient.testing import ManualClock
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY
from tests.support.embedded.client import Client, Connect, content
from tests.support.waiting import wait_until


def expiring(client: Client, seconds: float, body: str = "a", **settings: Any) -> Any:
    return content(body, expiration=client.clock.wall() + seconds, **settings)


# -- overrides -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("where", ["queue:///o", "topic:///o"])
@pytest.mark.parametrize(
    ("setting", "value", "header", "expected"),
    [
        ("time_to_deliver_override", 10.0, "delivery_time", 10.0),
        ("time_to_deliver_override", 0.0, "delivery_time", None),
        ("time_to_live_override", 20.0, "expiration", 20.0),
        ("time_to_live_override", 0.0, "expiration", None),
        ("priority_override", 9, "priority", 9),
        ("priority_override", 0, "priority", 0),
        ("delivery_mode_override", "persistent", "persistent", True),
        ("delivery_mode_override", "non_persistent", "persistent", False),
    ],
)
def test_destination_overrides_replace_producer_headers(
    timed_client: Client, clock: ManualClock, where: str, setting: str, value: Any, header: str, expected: Any
) -> None:
    kind = where.partition(":")[0]
    getattr(timed_client.admin, f"create_{kind}")("o", **{setting: value})
    _, sink = timed_client.receiver(where, kind=kind, demand=2)
    wall = clock.wall()
    for persistent in (True, False):
        timed_client.send(
            content("a", expiration=wall + 500, delivery_time=wall + 1, priority=3, persistent=persistent), queue=where
        )
    clock.advance(11)
    sink.wait(2)
    for arrival in sink.arrivals:
        actual = arrival.content.header(header)
        assert actual == (wall + expected if header in ("delivery_time", "expiration") and expected else expected)
        assert arrival.persistent is arrival.content.header("persistent")


def test_url_overrides_apply_to_first_send(connect: Connect, url: str, clock: ManualClock) -> None:
    client = connect(f"{url}?priority_override=7&time_to_live_override=5", clock)
    client.send("a")
    _, (arrival,) = client.take(1)
    assert (arrival.content.header("priority"), arrival.expires_at) == (7, clock.wall() + 5)


def test_delivery_mode_override_controls_persistence(connect: Connect, tmp_path: Any) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url)
    client.admin.create_queue("kept", delivery_mode_override="persistent")
    client.admin.create_queue("lost", delivery_mode_override="non_persistent")
    for queue in ("kept", "lost"):
        client.send(content("p"), content("n", persistent=False), queue=queue)
    client.transport.close(None)
    again = connect(url)
    assert (again.bodies("kept"), again.bodies("lost")) == (["p", "n"], [])


def test_changed_override_affects_only_later_sends(timed_client: Client) -> None:
    timed_client.send(content("a", priority=1))
    timed_client.admin.create_queue("q", priority_override=0)
    timed_client.send(content("b", priority=9))
    assert timed_client.bodies() == ["a", "b"]


# -- priorities ----------------------------------------------------------------------------------------------------------


def test_messages_are_ordered_by_descending_priority(client: Client) -> None:
    client.send(*(content(f"{priority}{suffix}", priority=priority) for suffix in "ab" for priority in range(10)))
    assert client.bodies() == [f"{priority}{suffix}" for priority in reversed(range(10)) for suffix in "ab"]


def test_requeued_message_keeps_position_within_its_priority(client: Client) -> None:
    client.send(content("1", priority=5), content("2", priority=5), content("3", priority=5))
    receiver, arrivals = client.take(2, hand_over=True)
    receiver.settle(arrivals[1:], RETRY)
    receiver.settle(arrivals[:1], RETRY)
    client.send(content("high", priority=9), content("4", priority=5))
    assert client.bodies() == ["high", "1", "2", "3", "4"]


# -- thresholds ----------------------------------------------------------------------------------------------------------


def crossings(events: list[Event]) -> list[tuple[str, str]]:
    return [(event.name, event.fields["what"]) for event in events if event.name.startswith("threshold")]


def consume(client: Client, number: int) -> None:
    receiver, arrivals = client.take(number)
    receiver.settle(arrivals, ACCEPT)
    receiver.close(None)
    client.session.flush(None)


@pytest.mark.parametrize("what", ["messages", "bytes"])
def test_threshold_event_is_emitted_once_per_crossing(client: Client, events: list[Event], what: str) -> None:
    """The high threshold is 4 and the low threshold is 2. Changes between the two emit no further events."""
    scale = 1 if what == "messages" else 10
    limits: dict[str, Any] = {f"{what}_threshold_high": 4 * scale, f"{what}_threshold_low": 2 * scale}
    client.admin.create_queue("q", **limits)
    high, low = ("threshold_high", what), ("threshold_low", what)
    body = "x" * 10

    def expect_events(expected: list[tuple[str, str]]) -> None:
        wait_until(lambda: crossings(events) == expected)

    client.send(body, body, body)
    expect_events([])
    client.send(body)
    expect_events([high])
    consume(client, 1)
    client.send(body, body)
    expect_events([high])
    consume(client, 2)
    expect_events([high])
    consume(client, 1)
    expect_events([high, low])
    client.send(body)
    consume(client, 1)
    expect_events([high, low])
    client.send(body, body)
    expect_events([high, low, high])
    (event,) = [event for event in events[-1:] if event.name == "threshold_high"]
    assert event.fields["count"] == 4 * scale


def test_low_threshold_defaults_to_just_below_high(client: Client, events: list[Event]) -> None:
    client.admin.create_queue("q", messages_threshold_high=2)
    client.send("a", "b")
    consume(client, 1)
    wait_until(lambda: [name for name, _ in crossings(events)] == ["threshold_high", "threshold_low"])


def test_setting_a_threshold_that_is_already_exceeded_emits_an_event(client: Client, events: list[Event]) -> None:
    client.send("a", "b", "c")
    client.admin.create_queue("q", messages_threshold_high=2)
    wait_until(lambda: crossings(events) == [("threshold_high", "messages")])


def test_thresholds_track_every_change_of_current_messages(
    timed_client: Client, connect: Connect, url: str, events: list[Event]
) -> None:
    """Commit, delivery time, release, expiry and drain all change the number of current messages, which the thresholds measure."""
    timed_client.admin.create_queue("q", messages_threshold_high=1)
    clock = timed_client.clock
    assert isinstance(clock, ManualClock)
    transacted = connect(url, clock, transacted=True)
    ups = downs = 0

    def expect() -> None:
        wait_until(lambda: [name for name, _ in crossings(events)].count("threshold_high") == ups)
        wait_until(lambda: [name for name, _ in crossings(events)].count("threshold_low") == downs)

    def empty() -> None:
        timed_client.admin.pause_consumption("q")
        timed_client.admin.drain("q")
        timed_client.admin.resume_consumption("q")

    transacted.send("a")
    expect()
    transacted.commit()
    ups += 1
    expect()
    empty()
    downs += 1
    expect()
    timed_client.send(content("unborn", delivery_time=clock.wall() + 5))
    expect()
    clock.advance(6)
    ups += 1
    expect()
    receiver, arrivals = timed_client.take(1)
    downs += 1
    expect()
    receiver.settle(arrivals, RELEASE)
    ups += 1
    expect()
    empty()
    downs += 1
    expect()
    timed_client.send(expiring(timed_client, 5))
    ups += 1
    expect()
    clock.advance(31)
    downs += 1
    expect()
    timed_client.admin.pause_insertion("q")
    timed_client.admin.resume_insertion("q")
    expect()
