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
    alike = {"destination": "queue:///q", "persistent": False, "priority": 4, "timestamp": 1.0, **headers}
    return Texts(list(bodies), [f"ID:{number}" for number in range(len(bodies))], **alike)


def content(body: str = "x", **headers: Any) -> PlainContent:
    return PlainContent(kind=MessageKind.TEXT, body=body, **headers)


class Side:
    """A queue with two owners. Its methods identify messages by sequence number."""

    def __init__(self, how: str) -> None:
        self.queue = MessageQueue("q", QueueSettings())
        self.owners = [MessageOwner(self.queue, number, f"consumer-{number}") for number in (1, 2)]
        self.queue.owners.update({one.number: one for one in self.owners})
        self._how = how
        self._sequence = itertools.count(1)

    def _reserve(self, count: int) -> int:
        first, *_ = (next(self._sequence) for _ in range(count))
        return first

    def send(self, priority: int, number: int, expires: bool) -> None:
        if self._how in ("texts", "deliveries") and not expires:
            assert self.queue.put_texts(texts(*("x" * one for one in range(number)), priority=priority), self._reserve)
            return
        contents = [content("x" * one, priority=priority, expiration=WALL - 1 if expires else None) for one in range(number)]
        entered = self.queue.put(contents, self._sequence.__next__) if self._how != "entries" else 0
        self.queue.add([QueueEntry(next(self._sequence), one) for one in contents[entered:]], WALL)

    def take(self, owner: int, most: int) -> tuple[list[int], list[int]]:
        holder = self.owners[owner]
        contents = self.queue.take_unwrapped(holder, most) if self._how == "deliveries" else []
        bare = [one.content.header("sequence") for one in deliveries(contents, RECEIVER, holder)]
        granted, expired = self.queue.take(holder, most - len(bare), WALL) if most > len(bare) else ([], [])
        return [*bare, *(one.sequence for one in granted)], [one.sequence for one in expired]

    def held(self) -> list[int]:
        return sorted(sequence for owner in self.owners for sequence in owner.held)

    def _entry(self, sequence: int) -> QueueEntry:
        one = self._held(sequence)
        return one if isinstance(one, QueueEntry) else one.tag

    def _held(self, sequence: int) -> QueueEntry | UnwrappedDelivery:
        return next(owner.held[sequence] for owner in self.owners if sequence in owner.held)

    def accept(self, sequence: int) -> None:
        one = self._held(sequence)
        if isinstance(one, UnwrappedDelivery):
            owner, one.owner = one.owner, None
            assert owner is not None
            self.queue.accept_unwrapped(owner, [one])
        else:
            self.queue.accept([one])

    def give_back(self, sequence: int, barred: bool) -> None:
        self.queue.requeue([self._entry(sequence)], counted=True, now=NOW, exclude_owner=barred)

    def browse(self) -> list[int]:
        shown = [one.sequence for one in self.queue.snapshot()]
        assert shown == [one.sequence for one in self.queue.browse()]
        return shown

    def take_away(self, index: int) -> int:
        found = list(self.queue.browse())
        gone = found[index % len(found)]
        self.queue.remove([gone])
        self.queue.stats.deleted += 1  # the caller of `remove` counts the deletion
        return gone.sequence


@settings(max_examples=tries(300))
@given(st.data())
def test_all_message_representations_behave_identically(data: st.DataObject) -> None:
    sides = [Side("texts"), Side("bare"), Side("entries"), Side("deliveries")]
    for _ in range(data.draw(st.integers(1, 25))):
        held = sides[0].held()
        steps = ["send", "send", "take", "take"] + ["accept", "give_back"] * bool(held) + ["browse"]
        what = data.draw(st.sampled_from(steps))
        if what == "send":
            arguments: tuple[Any, ...] = (data.draw(st.integers(3, 5)), data.draw(st.integers(1, 4)), data.draw(st.booleans()))
        elif what == "take":
            arguments = (data.draw(st.integers(0, 1)), data.draw(st.integers(1, 5)))
        elif what == "browse":
            arguments = ()
            if sides[0].queue.stats.visible and data.draw(st.booleans()):
                what, arguments = "take_away", (data.draw(st.integers(0, 20)),)
        else:
            arguments = (data.draw(st.sampled_from(held)),)
            if what == "give_back":
                arguments += (data.draw(st.booleans()),)
        outcomes = [getattr(side, what)(*arguments) for side in sides]
        assert outcomes == outcomes[:1] * 4
        statistics = [side.queue.statistics() for side in sides]
        assert statistics == statistics[:1] * 4
    for side in sides:
        check_queue(side.queue, side.owners)
    left = [side.browse() for side in sides]
    assert left == left[:1] * 4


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
def test_fast_put_stops_at_first_special_message(special: PlainContent) -> None:
    side = Side("bare")
    number = itertools.count(1).__next__
    assert side.queue.put([content(), special, content()], number) == 1
    assert side.queue.put([special], number) == 0
    assert side.queue.stats.visible == 1


def test_fast_put_rejects_already_enqueued_content() -> None:
    side = Side("bare")
    one, number = content(), itertools.count(1).__next__
    assert side.queue.put([one], number) == 1
    assert side.queue.put([one], number) == 0


@pytest.mark.parametrize("how", [{"unit_of_order": "u"}, {"bytes_threshold_high": 10, "bytes_threshold_low": 5}])
def test_fast_put_is_disabled_by_units_and_thresholds(how: dict[str, Any]) -> None:
    queue = MessageQueue("q", QueueSettings(**how))
    assert queue.put([content()], itertools.count(1).__next__) == 0
    assert not queue.put_texts(texts("a"), lambda count: 1)


def test_expanded_text_batch_is_not_enqueued_as_batch() -> None:
    """Iterating over a batch creates its messages. The caller may keep references, so the queue must enqueue those same objects."""
    queue = MessageQueue("q", QueueSettings())
    seen = texts("a", "b")
    assert [one.body() for one in seen] == ["a", "b"]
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
    found = [(one.sequence, one.content.message_id, one.content.body(), one.size, one.content.kind) for one in (*granted, last)]
    assert found == [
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
def test_take_unwrapped_declines_selected_requeued_or_expiring_messages(how: str) -> None:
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
    ("meanwhile", "rest"),
    [
        (lambda side: side.send(4, 2, False), [3, 4, 5, 6]),
        (lambda side: side.take(0, 3), [5, 6]),
        (lambda side: side.take_away(3), [3, 4, 6]),
        (lambda side: side.give_back(2, False), [3, 4, 5, 6]),
        (lambda side: (side.take(0, 9), side.give_back(4, False)), [4]),
    ],
    ids=["sent", "taken", "deleted", "held-before", "taken-and-back"],
)
def test_browser_shows_snapshot_messages_that_are_still_visible(how: str, meanwhile: Any, rest: list[int]) -> None:
    side = Side(how)
    side.send(4, 6, False)
    side.take(0, 2)
    side.give_back(1, False)
    shown = side.queue.snapshot()
    assert next(shown).sequence == 1
    meanwhile(side)
    assert [one.content.body() for one in shown if one.state is MessageState.VISIBLE] == ["x" * (one - 1) for one in rest]
    check_queue(side.queue, side.owners)


@pytest.mark.rule("IF-11")
@pytest.mark.parametrize("how", ["bare", "texts"])
def test_browsing_leaves_messages_unwrapped(how: str) -> None:
    side = Side(how)
    side.send(4, 3, False)
    assert [one.sequence for one in side.queue.snapshot()] == [1, 2, 3]
    assert len(side.queue.take_unwrapped(side.owners[0], 3)) == 3
