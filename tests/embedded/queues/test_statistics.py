"""Tests destination statistics: pending kinds, consumers, high-water marks and conservation (IF-7 to IF-11, IF-15)."""

from __future__ import annotations

import threading
from dataclasses import fields, replace
from typing import Any

import pytest

from jmsclient import AcknowledgeMode
from jmsclient import connect as connect_public
from jmsclient.testing import ManualClock
from jmsclient.transport.administration import DestinationStatistics, PendingByKind
from jmsclient.transport.contract import ACCEPT, RELEASE, RETRY, Outcome, Verb
from jmsclient_embedded.states import CURRENT, PENDING, STATE_NAMES
from tests.support.embedded.client import Background, Client, Connect, content, mark_handed_over
from tests.support.waiting import wait_until


def kinds(client: Client, queue: str = "q") -> dict[str, int]:
    """Return the queue's pending counts by kind, omitting zeros."""
    counts = client.stats(queue).pending_by_kind
    return {field.name: value for field in fields(PendingByKind) if (value := getattr(counts, field.name))}


# -- pending messages by kind ----------------------------------------------------------------------------------------


def test_pending_messages_are_counted_by_kind(timed_client: Client, connect: Connect, url: str, clock: ManualClock) -> None:
    """Scheduled, uncommitted, unacknowledged, delayed and paused messages are counted separately. Blocked sends are not counted."""
    transacted = connect(url, clock, transacted=True)
    timed_client.admin.create_queue("q", messages_maximum=6)
    timed_client.send(content("unborn", delivery_time=clock.wall() + 100))
    assert kinds(timed_client) == {"unborn": 1}
    transacted.send("sent")
    assert kinds(timed_client) == {"unborn": 1, "uncommitted_sent": 1}
    timed_client.send("received")
    receiver, taken = transacted.take(1, hand_over=True)
    receiver.settle(taken, ACCEPT)
    assert kinds(timed_client) == {"unborn": 1, "uncommitted_sent": 1, "uncommitted_received": 1}
    timed_client.send("held")
    timed_client.take(1)
    assert kinds(timed_client)["unacknowledged"] == 1
    timed_client.send("delayed")
    other, arrivals = timed_client.take(1, hand_over=True)
    other.settle(arrivals, Outcome(verb=Verb.RETRY, delay=50.0))
    timed_client.session.flush(None)
    assert kinds(timed_client)["redelivery_delay"] == 1
    transacted2 = connect(url, clock, transacted=True)
    transacted2.send("paused")
    timed_client.admin.pause_insertion("q")
    transacted2.commit()
    assert kinds(timed_client) == {
        "unborn": 1,
        "uncommitted_sent": 1,
        "uncommitted_received": 1,
        "unacknowledged": 1,
        "redelivery_delay": 1,
        "paused": 1,
    }
    assert timed_client.counts() == (0, 6)
    timed_client.admin.resume_insertion("q")
    sending = Background(lambda: connect(url, clock).send("blocked", room=10.0))
    wait_until(lambda: timed_client.stats().blocked_senders == 1)
    stats = timed_client.stats()
    assert (stats.messages_current, stats.messages_pending, stats.messages_received) == (1, 5, 5)
    timed_client.admin.create_queue("q")
    with pytest.raises(Exception, match="quota"):
        sending.result()


def test_state_names_match_documented_states(timed_client: Client) -> None:
    assert set(STATE_NAMES) == {
        "send",
        "send+transaction",
        "delayed",
        "paused",
        "visible",
        "ordered",
        "receive",
        "receive+transaction",
    }
    assert not CURRENT & PENDING


def test_send_being_stored_counts_as_uncommitted(connect: Connect, tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    client = connect(f"embedded:?store={tmp_path / 'shop.db'}")
    client.admin.create_queue("q")
    store = client.broker.store
    assert store is not None
    write, proceed = store.write, threading.Event()

    def slow(changes: Any) -> None:
        assert proceed.wait(60)
        write(changes)

    monkeypatch.setattr(store, "write", slow)
    sending = Background(lambda: client.send("a"))
    wait_until(lambda: kinds(client) == {"uncommitted_sent": 1})
    assert client.states() == [("send", 0)]
    assert client.stats().messages_received == 0
    proceed.set()
    sending.result()
    assert client.counts() == (1, 0)


# -- high, received, bytes -----------------------------------------------------------------------------------------------


@pytest.mark.rule("IF-15")
def test_high_water_mark_tracks_peak_and_resets_to_current(client: Client) -> None:
    client.send("aa", "bb", "cc")
    receiver, arrivals = client.take(2)
    stats = client.stats()
    assert (stats.messages_high, stats.bytes_high, stats.messages_current) == (3, 6, 1)
    client.admin.reset_statistics("q")
    stats = client.stats()
    assert (stats.messages_high, stats.bytes_high) == (1, 2)
    receiver.settle(arrivals, RELEASE)
    client.session.flush(None)
    assert client.stats().messages_high == 3
    assert (client.stats().messages_received, client.stats().bytes_received) == (3, 6)


@pytest.mark.rule("IF-15")
def test_high_water_mark_excludes_pending_messages(timed_client: Client, connect: Connect, url: str, clock: ManualClock) -> None:
    timed_client.send(content("unborn", delivery_time=clock.wall() + 100))
    connect(url, clock, transacted=True).send("sent")
    assert timed_client.stats().messages_high == 0


@pytest.mark.rule("IF-15")
def test_received_counter_ignores_redeliveries(client: Client) -> None:
    client.send("a")
    for _ in range(5):
        receiver, arrivals = client.take(1, hand_over=True)
        receiver.settle(arrivals, RETRY)
        receiver.close(None)
    client.session.flush(None)
    assert client.stats().messages_received == 1


@pytest.mark.rule("IF-7")
def test_each_kind_of_removal_is_counted_once(timed_client: Client, clock: ManualClock) -> None:
    timed_client.admin.create_queue("q", redelivery_limit=0, error_destination=None)
    timed_client.admin.create_queue("other")
    timed_client.send(*(content(body * 10, message_id=f"ID:{body}") for body in "amdx"))
    timed_client.send(content("e" * 10, expiration=clock.wall() + 5))
    receiver, arrivals = timed_client.take(1)
    receiver.settle(arrivals, ACCEPT)
    receiver.close(None)
    timed_client.admin.pause_consumption("q")
    timed_client.admin.move("q", "other", message_ids=["ID:m"])
    timed_client.admin.delete("q", message_ids=["ID:d"])
    timed_client.admin.resume_consumption("q")
    receiver, arrivals = timed_client.take(1, hand_over=True)
    receiver.settle(arrivals, RETRY)
    clock.advance(31)
    wait_until(lambda: timed_client.stats().messages_expired == 1)
    stats = timed_client.stats()
    gone = (
        stats.messages_acknowledged,
        stats.messages_expired,
        stats.messages_moved,
        stats.messages_deleted,
        stats.messages_discarded,
    )
    assert gone == (1, 1, 1, 1, 1)
    assert (stats.messages_received, stats.bytes_received, stats.bytes_removed) == (5, 50, 50)
    assert (stats.messages_current, stats.messages_pending, stats.bytes_current, stats.bytes_pending) == (0, 0, 0, 0)


@pytest.mark.rule("IF-7")
def test_byte_counters_follow_message_state(client: Client, connect: Connect) -> None:
    transacted = connect(transacted=True)
    transacted.send("12345")
    stats = client.stats()
    assert (stats.bytes_current, stats.bytes_pending, stats.bytes_received) == (0, 5, 0)
    transacted.commit()
    stats = client.stats()
    assert (stats.bytes_current, stats.bytes_pending, stats.bytes_received) == (5, 0, 5)
    client.take(1)
    stats = client.stats()
    assert (stats.bytes_current, stats.bytes_pending, stats.bytes_high) == (0, 5, 5)


# -- consumers -----------------------------------------------------------------------------------------------------------


def test_consumer_counters_track_current_peak_and_total(client: Client, connect: Connect) -> None:
    client.send("a")

    def consumers() -> tuple[int, int, int]:
        stats = client.stats()
        return stats.consumers_current, stats.consumers_high, stats.consumers_total

    first, _ = client.receiver()
    second, _ = client.receiver()
    other = connect()
    other.receiver()
    assert consumers() == (3, 3, 3)
    first.close(None)
    first.close(None)
    assert consumers() == (2, 3, 3)
    other.transport.lose()
    assert consumers() == (1, 3, 3)
    client.admin.reset_statistics("q")
    assert consumers() == (1, 1, 3)
    client.receiver()
    assert consumers() == (2, 2, 4)
    second.close(None)
    client.session.close(None)
    assert consumers() == (0, 2, 4)


def test_browser_is_not_counted_as_consumer(client: Client) -> None:
    client.send("a")
    client.receiver(kind="browse")
    assert client.stats().consumers_total == 0


# -- owners --------------------------------------------------------------------------------------------------------------


def owners(client: Client) -> list[str | None]:
    return [info.owner for info in client.admin.messages("q")]


@pytest.mark.rule("IF-8")
def test_each_received_message_shows_its_owner(client: Client) -> None:
    client.send("a", "b", "c")
    client.take(1)
    client.take(1)
    first, second, third = owners(client)[1:] + owners(client)[:1]
    assert third is None
    assert first is not None
    assert second is not None
    assert first != second


@pytest.mark.rule("IF-9")
@pytest.mark.parametrize("mode", list(AcknowledgeMode), ids=lambda mode: mode.name)
def test_closed_consumer_leaves_only_unacknowledged_messages_with_session(client: Client, url: str, mode: AcknowledgeMode) -> None:
    client.send("a", "b", "c")
    with connect_public(url) as connection, connection.create_session(mode) as session:
        consumer = session.create_consumer("q")
        assert consumer.receive(5) is not None
        consumer.close()
        named = [owner for owner in owners(client) if owner is not None]
        if mode in (AcknowledgeMode.AUTO, AcknowledgeMode.DUPS_OK):
            assert named == []
            assert client.counts() == (2, 0)
        else:
            assert len(named) == 1
            session.close()
            assert owners(client) == [None, None, None]
            assert client.states() == [("visible", 1), ("visible", 0), ("visible", 0)]


@pytest.mark.rule("IF-10")
@pytest.mark.parametrize("transacted", [False, True])
def test_lost_connection_requeues_messages_without_delay(
    timed_client: Client, connect: Connect, url: str, clock: ManualClock, transacted: bool
) -> None:
    timed_client.admin.create_queue("q", redelivery_delay=100.0)
    timed_client.send("a", "b", "c")
    other = connect(url, clock, transacted=transacted)
    receiver, arrivals = other.take(3)
    mark_handed_over(receiver, arrivals[:2])
    receiver.settle(arrivals[:1], ACCEPT)
    other.transport.lose()
    expected = [("visible", 1), ("visible", 1), ("visible", 0)] if transacted else [("visible", 1), ("visible", 0)]
    assert timed_client.states() == expected


@pytest.mark.rule("IF-11")
def test_delivery_count_rises_only_on_hand_over(client: Client) -> None:
    """Prefetch, recall, browse and drain do not change the delivery count."""
    client.send("a")
    for _ in range(3):
        assert client.bodies() == ["a"]
        receiver, arrivals = client.take(1)
        receiver.drain(None)
        client.admin.pause_consumption("q")
        receiver.settle(arrivals, RELEASE)
        client.admin.resume_consumption("q")
        receiver.close(None)
    assert client.states() == [("visible", 0)]
    _, (arrival,) = client.take(1, hand_over=True)
    assert arrival.delivery_count == 1
    assert client.admin.messages("q")[0].delivery_count == 1


def test_new_destination_has_zero_statistics(client: Client) -> None:
    client.admin.create_queue("q")
    assert client.stats() == DestinationStatistics()
    client.admin.pause_insertion("q")
    assert client.stats() == replace(DestinationStatistics(), production_paused=False, insertion_paused=True)


def test_statistics_after_restart_count_stored_messages(connect: Connect, tmp_path: Any) -> None:
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url)
    client.send("aa", "bb")
    receiver, arrivals = client.take(1)
    receiver.settle(arrivals, ACCEPT)
    client.transport.close(None)
    stats = connect(url).stats()
    assert (stats.messages_current, stats.messages_received, stats.messages_high, stats.bytes_received) == (1, 1, 1, 2)
    assert stats.messages_acknowledged == 0


def test_message_age_is_measured_from_send_time(connect: Connect, tmp_path: Any, clock: ManualClock) -> None:
    """The age is kept across a restart and is never negative."""
    url = f"embedded:?store={tmp_path / 'shop.db'}"
    client = connect(url, clock)
    client.send(content("a", timestamp=clock.wall()), content("b", timestamp=clock.wall() + 100))
    clock.advance(5)
    assert [info.age for info in client.admin.messages("q")] == [5.0, 0.0]
    client.transport.close(None)
    clock.advance(10)
    assert [info.age for info in connect(url, clock).admin.messages("q")] == [15.0, 0.0]
