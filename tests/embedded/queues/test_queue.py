"""Tests `MessageQueue` directly: order, requeue positions, delivery counts, limits and delays (T7 to T16)."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.message import MessageKind, PlainContent
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.states import MessageState
from tests.support.embedded.invariants import check_queue

NOW = 100.0
WALL = 1_000_000.0


class CheckedQueue:
    """A queue with two owners whose invariants are checked after each step."""

    def __init__(self, **settings: Any) -> None:
        self.queue = MessageQueue("q", QueueSettings(**settings))
        self.owners = [MessageOwner(self.queue, number, f"consumer-{number}") for number in (1, 2)]
        self.queue.owners.update({owner.number: owner for owner in self.owners})
        self._sequence = itertools.count(1)

    def entries(self, *bodies: str, **headers: Any) -> list[QueueEntry]:
        return [
            QueueEntry(next(self._sequence), PlainContent(kind=MessageKind.TEXT, body=body, message_id=body, **headers))
            for body in bodies
        ]

    def add(self, *bodies: str, **headers: Any) -> list[QueueEntry]:
        entries = self.entries(*bodies, **headers)
        self.queue.add(entries, WALL)
        self.check()
        return entries

    def take(self, max_count: int, owner: int = 0, wall: float = WALL) -> list[QueueEntry]:
        granted, _ = self.queue.take(self.owners[owner], max_count, wall)
        self.check()
        return granted

    def requeue(self, *entries: QueueEntry, counted: bool = False, **how: Any) -> list[QueueEntry]:
        limit = self.queue.settings.redelivery_limit
        exceeded = self.queue.requeue(entries, counted=counted, now=NOW, limit=-1 if limit is None else limit, **how)
        self.queue.stats.moved += len(exceeded)  # the caller of `requeue` counts the removed messages
        self.check()
        return exceeded

    def check(self) -> None:
        check_queue(self.queue, self.owners)

    def order(self) -> list[str | None]:
        return [entry.content.message_id for entry in self.queue.unheld()]


@pytest.fixture
def checked() -> Iterator[CheckedQueue]:
    checked = CheckedQueue()
    yield checked
    checked.check()


def ids(entries: list[QueueEntry]) -> list[str | None]:
    return [entry.content.message_id for entry in entries]


def test_take_is_fifo_and_counts_messages_as_pending(checked: CheckedQueue) -> None:
    checked.add("a", "bb", "ccc")
    assert ids(checked.take(2)) == ["a", "bb"]
    numbers = checked.queue.statistics()
    assert (numbers.messages_current, numbers.messages_pending, numbers.messages_high) == (1, 2, 3)
    assert (numbers.bytes_current, numbers.bytes_pending, numbers.bytes_received) == (3, 3, 6)


def test_higher_priority_is_taken_first_and_range_is_clamped(checked: CheckedQueue) -> None:
    checked.add("low", priority=0)
    checked.add("normal")
    checked.add("high", priority=9)
    checked.add("higher than there is", priority=12)
    checked.add("lower than there is", priority=-3)
    assert ids(checked.take(9)) == ["high", "higher than there is", "normal", "low", "lower than there is"]


@pytest.mark.parametrize("given_back", [(0,), (1,), (2,), (0, 2), (2, 0), (1, 2, 0)])
def test_requeued_message_regains_its_position(checked: CheckedQueue, given_back: tuple[int, ...]) -> None:
    checked.add("a", "b", "c", "d")
    taken = checked.take(3)
    for index in given_back:
        checked.requeue(taken[index], counted=index == 1)
    assert checked.order() == [body for body in "abcd" if body == "d" or "abc".index(body) in given_back]
    assert [entry.count for entry in taken] == [0, int(1 in given_back), 0]


def test_requeued_messages_keep_priority_order(checked: CheckedQueue) -> None:
    checked.add("low 1", "low 2", priority=1)
    checked.add("high 1", "high 2", priority=8)
    taken = checked.take(3)
    checked.requeue(*taken)
    assert checked.order() == ["high 1", "high 2", "low 1", "low 2"]


def test_delayed_message_regains_its_position_when_due(checked: CheckedQueue) -> None:
    checked.add("a", "b")
    taken = checked.take(1)
    checked.requeue(*taken, counted=True, delay=5.0)
    assert taken[0].state is MessageState.DELAYED
    assert checked.queue.next_due() == (NOW + 5.0, None)
    assert checked.queue.release_due(NOW + 4.999, WALL) == 0
    assert checked.queue.release_due(NOW + 5.0, WALL) == 1
    assert checked.order() == ["a", "b"]
    assert taken[0].count == 1


@pytest.mark.rule("IF-3")
def test_scheduled_message_follows_wall_clock(checked: CheckedQueue) -> None:
    checked.add("later", delivery_time=WALL + 60)
    checked.add("at once", delivery_time=WALL - 60)
    assert ids(checked.take(5)) == ["at once"]
    assert checked.queue.next_due() == (None, WALL + 60)
    assert checked.queue.release_due(NOW + 1e6, WALL) == 0
    assert checked.queue.release_due(NOW, WALL + 60) == 1
    assert ids(checked.take(5)) == ["later"]


@pytest.mark.rule("IF-13")
@pytest.mark.parametrize(("limit", "deliveries"), [(0, 1), (1, 2), (3, 4)])
def test_redelivery_limit_of_n_allows_n_plus_one_deliveries(limit: int, deliveries: int) -> None:
    checked = CheckedQueue(redelivery_limit=limit)
    checked.add("a")
    for delivery in range(1, deliveries + 1):
        (entry,) = checked.take(1)
        assert checked.requeue(entry) == []  # a release never counts as a delivery
        (entry,) = checked.take(1)
        exceeded = checked.requeue(entry, counted=True)
        assert exceeded == ([entry] if delivery == deliveries else [])
    assert entry.state is MessageState.GONE
    assert checked.order() == []


@pytest.mark.rule("IF-13")
def test_redelivery_limit_minus_one_is_unlimited(checked: CheckedQueue) -> None:
    checked.add("a")
    for _ in range(50):
        assert checked.requeue(*checked.take(1), counted=True) == []
    assert checked.take(1)[0].count == 50


def test_expired_message_is_removed_even_if_its_consumer_is_excluded(checked: CheckedQueue) -> None:
    checked.add("a", expiration=WALL + 0.5)
    checked.requeue(*checked.take(1), counted=True, exclude_owner=True)
    assert checked.take(1, wall=WALL + 0.7) == []
    assert (checked.queue.stats.expired, checked.order()) == (1, [])


def test_excluded_owner_is_not_offered_message_again(checked: CheckedQueue) -> None:
    checked.add("a", "b")
    checked.requeue(*checked.take(1), counted=True, exclude_owner=True)
    assert ids(checked.take(5)) == ["b"]
    assert ids(checked.take(5, owner=1)) == ["a"]


def test_accept_removes_message_from_queue_and_owner(checked: CheckedQueue) -> None:
    checked.add("a", "b")
    taken = checked.take(2)
    checked.queue.accept(taken[:1])
    checked.check()
    assert list(checked.owners[0].held) == [2]
    assert checked.queue.statistics().messages_acknowledged == 1


@pytest.mark.rule("IF-33")
def test_expired_messages_are_never_taken(checked: CheckedQueue) -> None:
    checked.add("dies", expiration=WALL + 1)
    checked.add("lives", expiration=WALL + 10)
    granted, expired = checked.queue.take(checked.owners[0], 5, WALL + 1)
    assert (ids(granted), ids(expired)) == (["lives"], ["dies"])


def test_expiry_scan_skips_received_messages(checked: CheckedQueue) -> None:
    checked.add("received", "delayed", "visible", expiration=WALL + 1)
    checked.add("unborn", expiration=WALL + 1, delivery_time=WALL + 5)  # expires before its delivery time (IF-32)
    checked.add("stays")
    taken = checked.take(2)
    checked.requeue(taken[1], delay=9.0)
    assert checked.queue.expire(WALL) == []
    assert sorted(map(str, ids(checked.queue.expire(WALL + 1)))) == ["delayed", "unborn", "visible"]
    checked.check()
    assert checked.order() == ["stays"]
    assert not checked.queue.has_delayed
    checked.queue.accept(taken[:1])
    assert checked.queue.expiring == 0


def test_message_being_stored_counts_as_pending_but_not_as_received(checked: CheckedQueue) -> None:
    stored, failed = checked.entries("stored"), checked.entries("failed")
    checked.queue.begin_send(stored)
    checked.queue.begin_send(failed)
    checked.check()
    assert checked.take(5) == []
    numbers = checked.queue.statistics()
    assert (numbers.messages_pending, numbers.messages_received) == (2, 0)
    checked.add("sent after it, visible before it")
    checked.queue.end_send(stored, WALL)
    checked.queue.fail_send(failed)
    checked.check()
    assert checked.order() == ["stored", "sent after it, visible before it"]
    assert failed[0].state is MessageState.GONE


@pytest.mark.rule("IF-15")
def test_high_water_mark_is_peak_of_current_messages(checked: CheckedQueue) -> None:
    checked.add("a", "b", "c")
    checked.queue.accept(checked.take(3))
    checked.add("d")
    assert checked.queue.statistics().messages_high == 3


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"redelivery_limit": -2}, "redelivery_limit=-2"),
        ({"redelivery_limit": 1.5}, "redelivery_limit=1.5"),
        ({"redelivery_limit": True}, "redelivery_limit=True"),
        ({"error_destination": ""}, "error_destination=''"),
        ({"default_read_ahead": "yes"}, "default_read_ahead='yes'"),
    ],
)
def test_invalid_setting_is_named_in_error(settings: dict[str, Any], named: str) -> None:
    with pytest.raises(ConfigurationError, match=named):
        QueueSettings(**settings)
