"""Tests that the queue's fast paths behave like ordinary queue entries.

`MessageQueue.put` keeps plain messages without an entry, `MessageQueue.put_texts` keeps a batch of texts as one object, and
`MessageQueue.take_unwrapped` delivers both without creating entries.

Four queues are driven identically, and only their results are compared. The invariants are checked last, because inspecting a
message creates its entry.
"""

from __future__ import annotations

import itertools
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jmsclient.message import MessageKind, PlainContent, Texts
from jmsclient.selector import compile_selector
from jmsclient.transport.contract import Receiver
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry, UnwrappedDelivery, deliveries
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.queues.selection import Selection
from jmsclient_embedded.settings import QueueSettings
from jmsclient_embedded.states import MessageState
from tests.support.embedded.invariants import check_queue
from tests.support.random_cases import tries

NOW, WALL = 50.0, 1000.0
RECEIVER: Receiver = None  # type: ignore[assignment]  # the tests never call the receiver


def texts(*bodies: str, **headers: Any) -> Texts:
    common = {"destination": "queue:///q", "persistent": False, "priority": 4, "timestamp": 1.0, **headers}
    return Texts(list(bodies), [f"ID:{number}" for number in range(len(bodies))], **common)


def content(body: str = "x", **headers: Any) -> PlainContent:
    return PlainContent(kind=MessageKind.TEXT, body=body, **headers)


class QueueDriver:
    """A queue with two owners. Its methods identify messages by sequence number."""

    def __init__(self, how: str) -> None:
        self.queue = MessageQueue("q", QueueSettings())
        self.owners = [MessageOwner(self.queue, number, f"consumer-{number}") for number in (1, 2)]
        self.queue.owners.update({owner.number: owner for owner in self.owners})
        self._how = how
        self._sequence = itertools.count(1)

    def _reserve(self, count: int) -> int:
        first, *_ = (next(self._sequence) for _ in range(count))
        return first

    def send(self, priority: int, number: int, expires: bool) -> None:
        if self._how in ("texts", "deliveries") and not expires:
            assert self.queue.put_texts(texts(*("x" * index for index in range(number)), priority=priority), self._reserve)
            return
        contents = [content("x" * index, priority=priority, expiration=WALL - 1 if expires else None) for index in range(number)]
        entered = self.queue.put(contents, self._sequence.__next__) if self._how != "entries" else 0
        self.queue.add([QueueEntry(next(self._sequence), message) for message in contents[entered:]], WALL)

    def take(self, owner: int, max_count: int) -> tuple[list[int], list[int]]:
        holder = self.owners[owner]
        contents = self.queue.take_unwrapped(holder, max_count) if self._how == "deliveries" else []
        bare = [arrival.content.header("sequence") for arrival in deliveries(contents, RECEIVER, holder)]
        granted, expired = self.queue.take(holder, max_count - len(bare), WALL) if max_count > len(bare) else ([], [])
        return [*bare, *(entry.sequence for entry in granted)], [entry.sequence for entry in expired]

    def held(self) -> list[int]:
        return sorted(sequence for owner in self.owners for sequence in owner.held)

    def _entry(self, sequence: int) -> QueueEntry:
        held = self._held(sequence)
        return held if isinstance(held, QueueEntry) else held.tag

    def _held(self, sequence: int) -> QueueEntry | UnwrappedDelivery:
        return next(owner.held[sequence] for owner in self.owners if sequence in owner.held)

    def accept(self, sequence: int) -> None:
        held = self._held(sequence)
        if isinstance(held, UnwrappedDelivery):
            owner, held.owner = held.owner, None
            assert owner is not None
            self.queue.accept_unwrapped(owner, [held])
        else:
            self.queue.accept([held])

    def requeue(self, sequence: int, exclude: bool) -> None:
        self.queue.requeue([self._entry(sequence)], counted=True, now=NOW, exclude_owner=exclude)

    def browse(self) -> list[int]:
        shown = [entry.sequence for entry in self.queue.snapshot()]
        assert shown == [entry.sequence for entry in self.queue.browse()]
        return shown

    def remove(self, index: int) -> int:
        entries = list(self.queue.browse())
        removed = entries[index % len(entries)]
        self.queue.remove([removed])
        self.queue.stats.deleted += 1  # the caller of `remove` counts the deletion
        return removed.sequence


@settings(max_examples=tries(300))
@given(st.data())
@pytest.mark.slow
def test_all_message_representations_behave_identically(data: st.DataObject) -> None:
    drivers = [QueueDriver("texts"), QueueDriver("bare"), QueueDriver("entries"), QueueDriver("deliveries")]
    for _ in range(data.draw(st.integers(1, 25))):
        held = drivers[0].held()
        steps = ["send", "send", "take", "take"] + ["accept", "requeue"] * bool(held) + ["browse"]
        step = data.draw(st.sampled_from(steps))
        if step == "send":
            arguments: tuple[Any, ...] = (data.draw(st.integers(3, 5)), data.draw(st.integers(1, 4)), data.draw(st.booleans()))
        elif step == "take":
            arguments = (data.draw(st.integers(0, 1)), data.draw(st.integers(1, 5)))
        elif step == "browse":
            arguments = ()
            if drivers[0].queue.stats.visible and data.draw(st.booleans()):
                step, arguments = "remove", (data.draw(st.integers(0, 20)),)
        else:
            arguments = (data.draw(st.sampled_from(held)),)
            if step == "requeue":
                arguments += (data.draw(st.booleans()),)
        outcomes = [getattr(driver, step)(*arguments) for driver in drivers]
        assert outcomes == outcomes[:1] * 4
        statistics = [driver.queue.statistics() for driver in drivers]
        assert statistics == statistics[:1] * 4
    for driver in drivers:
        check_queue(driver.queue, driver.owners)
    remaining = [driver.browse() for driver in drivers]
    assert remaining == remaining[:1] * 4


@pytest.mark.parametrize(
    "special",
    [
        content(expiration=WALL + 5),
        content(delivery_time=WALL + 5),
        content(priority=12),
        content(priority=None),
    ],
    ids=["expires", "unborn", "priority-12", "no-priority"],
)
def test_fast_put_stops_at_the_first_message_that_needs_special_handling(special: PlainContent) -> None:
    driver = QueueDriver("bare")
    number = itertools.count(1).__next__
    assert driver.queue.put([content(), special, content()], number) == 1
    assert driver.queue.put([special], number) == 0
    assert driver.queue.stats.visible == 1


def test_fast_put_rejects_already_enqueued_content() -> None:
    driver = QueueDriver("bare")
    message, number = content(), itertools.count(1).__next__
    assert driver.queue.put([message], number) == 1
    assert driver.queue.put([message], number) == 0


@pytest.mark.parametrize("how", [{"unit_of_order": "u"}, {"bytes_threshold_high": 10, "bytes_threshold_low": 5}])
def test_fast_put_is_disabled_by_units_and_thresholds(how: dict[str, Any]) -> None:
    queue = MessageQueue("q", QueueSettings(**how))
    assert queue.put([content()], itertools.count(1).__next__) == 0
    assert not queue.put_texts(texts("a"), lambda count: 1)


def test_expanded_text_batch_is_not_enqueued_as_batch() -> None:
    """Iterating over a batch creates its messages. The caller may keep references, so the queue must enqueue those same objects."""
    queue = MessageQueue("q", QueueSettings())
    seen = texts("a", "b")
    assert [message.body() for message in seen] == ["a", "b"]
    assert not queue.put_texts(seen, lambda count: 1)
    assert queue.put(seen, itertools.count(1).__next__) == 2
    assert [entry.content for entry in queue.browse()] == list(seen)
    assert not queue.put_texts(seen, lambda count: 1)


@pytest.mark.parametrize("special", [texts(), texts("a", priority=12)], ids=["none", "priority-12"])
def test_empty_or_invalid_priority_text_batch_skips_fast_put(special: Texts) -> None:
    assert not MessageQueue("q", QueueSettings()).put_texts(special, lambda count: 1)


def test_message_taken_from_text_batch_keeps_body_and_headers() -> None:
    queue = MessageQueue("q", QueueSettings())
    owner = MessageOwner(queue, 1, "consumer-1")
    assert queue.put_texts(texts("a", "\u00e4", "c", persistent=True, priority=7, timestamp=5.0), lambda count: 11)
    granted, _ = queue.take(owner, 2, WALL)
    (last,) = queue.browse()
    actual = [
        (entry.sequence, entry.content.message_id, entry.content.body(), entry.size, entry.content.kind)
        for entry in (*granted, last)
    ]
    assert actual == [
        (11, "ID:0", "a", 1, MessageKind.TEXT),
        (12, "ID:1", "\u00e4", 2, MessageKind.TEXT),
        (13, "ID:2", "c", 1, MessageKind.TEXT),
    ]
    headers = {name: last.content.header(name) for name in ("destination", "persistent", "priority", "timestamp", "expiration")}
    assert headers == {"destination": "queue:///q", "persistent": True, "priority": 7, "timestamp": 5.0, "expiration": None}
    assert queue.statistics().bytes_received == 4


def test_unwrapped_delivery_creates_entry_on_demand() -> None:
    queue = MessageQueue("q", QueueSettings())
    owner = MessageOwner(queue, 1, "consumer-1")
    queue.owners[1] = owner
    assert queue.put_texts(texts("a", "b", "c"), lambda count: 1)
    first, second = deliveries(queue.take_unwrapped(owner, 2), RECEIVER, owner)
    assert isinstance(first, UnwrappedDelivery)
    assert isinstance(second, UnwrappedDelivery)
    assert (first.delivery_count, first.settled, first.handed_over, first.size, first.content.body()) == (1, False, False, 1, "a")
    assert list(owner.held.values()) == [first, second]
    entry = first.tag
    assert first.tag is entry
    assert (entry.sequence, entry.state, entry.owner, entry.delivery, entry.count) == (1, MessageState.RECEIVE, owner, first, 0)
    assert list(owner.held.values()) == [entry, second]
    second.owner = None
    queue.accept_unwrapped(owner, [second])
    assert (second.tag.state, second.tag.owner, second.tag.delivery) == (MessageState.GONE, None, None)
    check_queue(queue, [owner])


@pytest.mark.parametrize("how", ["selection", "returned", "expires"])
def test_take_unwrapped_is_not_used_for_selectors_or_for_requeued_or_expiring_messages(how: str) -> None:
    queue = MessageQueue("q", QueueSettings())
    owner = MessageOwner(queue, 1, "consumer-1")
    queue.owners[1] = owner
    if how == "selection":
        assert queue.put_texts(texts("a"), lambda count: 1)
        selector = compile_selector("JMSPriority = 4")
        assert selector is not None
        queue.begin_selection(Selection(selector, 2))
    elif how == "returned":
        assert queue.put_texts(texts("a", "b"), lambda count: 1)
        granted, _ = queue.take(owner, 1, WALL)
        queue.requeue(granted, counted=True, now=NOW)
    else:
        queue.add([QueueEntry(1, content(expiration=WALL + 5))], WALL)
        assert queue.put_texts(texts("a"), lambda count: 2)
    assert queue.take_unwrapped(owner, 5) == []
    assert queue.stats.visible == len(list(queue.browse()))


@pytest.mark.rule("IF-11")
@pytest.mark.parametrize("how", ["entries", "bare", "texts", "deliveries"])
@pytest.mark.parametrize(
    ("change", "rest"),
    [
        (lambda driver: driver.send(4, 2, False), [3, 4, 5, 6]),
        (lambda driver: driver.take(0, 3), [5, 6]),
        (lambda driver: driver.remove(3), [3, 4, 6]),
        (lambda driver: driver.requeue(2, False), [3, 4, 5, 6]),
        (lambda driver: (driver.take(0, 9), driver.requeue(4, False)), [4]),
    ],
    ids=["sent", "taken", "deleted", "held-before", "taken-and-back"],
)
def test_browser_shows_snapshot_messages_that_are_still_visible(how: str, change: Any, rest: list[int]) -> None:
    driver = QueueDriver(how)
    driver.send(4, 6, False)
    driver.take(0, 2)
    driver.requeue(1, False)
    shown = driver.queue.snapshot()
    assert next(shown).sequence == 1
    change(driver)
    assert [entry.content.body() for entry in shown if entry.state is MessageState.VISIBLE] == [
        "x" * (number - 1) for number in rest
    ]
    check_queue(driver.queue, driver.owners)


@pytest.mark.rule("IF-11")
@pytest.mark.parametrize("how", ["bare", "texts"])
def test_browsing_leaves_messages_unwrapped(how: str) -> None:
    driver = QueueDriver(how)
    driver.send(4, 3, False)
    assert [entry.sequence for entry in driver.queue.snapshot()] == [1, 2, 3]
    assert len(driver.queue.take_unwrapped(driver.owners[0], 3)) == 3
