"""Checks of the outgoing messages that a history stores with its completions."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any
from uuid import uuid4

import pytest

from jmsclient.history import Complete, DocumentHistory, Reply
from jmsclient.history.commands import DelayedOutgoing, Outgoing
from jmsclient.history.outbox import BATCH_BYTES, LATEST_DUE, OutboxBacklog, OutboxQueue, OutboxStore, Row

QUEUE = OutboxQueue("orders {é}%", "queue:///invoices ü?x")


def complete(history: DocumentHistory, name: str, *keys: str, token: str = "mine", padding: int = 0, **settings: Any) -> Reply:
    """Complete the entry `name` with one outgoing message per key."""
    outgoing = [Outgoing(QUEUE.destination, key, f"{name}{n}".encode() + b"\xff" * padding) for n, key in enumerate(keys)]
    return history.exchange([Complete(trigger=QUEUE.trigger, id=name, token=token, outgoing=outgoing, **settings)])[0]


def drain(store: OutboxStore) -> list[bytes]:
    """Remove the queue's first batch, and return its envelopes."""
    rows = _take(store)
    store.settle(QUEUE, "relay", [row[0] for row in rows], {})
    return [row[2] for row in rows]


def _take(store: OutboxStore, owner: str = "relay", lease: float = 60) -> list[Row]:
    rows = store.take(QUEUE, owner, lease)
    assert rows is not None
    return rows


def _outbox(history: DocumentHistory) -> OutboxStore:
    assert history.outbox is not None
    return history.outbox


def _delay(history: DocumentHistory, destination: str = QUEUE.destination, padding: int = 0, **due_times: float) -> None:
    if not _outbox(history).supports_delays:
        pytest.skip("the store does not support delays")
    outgoing = [
        DelayedOutgoing.of(Outgoing(destination, "k", name.encode() + b"\xff" * padding), due) for name, due in due_times.items()
    ]
    history.exchange([Complete(trigger=QUEUE.trigger, id=uuid4().hex, token="mine", outgoing=outgoing)])


class OutboxConformanceSuite:
    """The base class of the conformance tests of a history's outbox. It needs the fixture that `HistoryConformanceSuite` needs."""

    def test_only_the_owners_first_completion_stores_messages(self, history: DocumentHistory) -> None:
        store = _outbox(history)
        assert store.triggers() == store.destinations(QUEUE.trigger) == []
        assert store.backlog(QUEUE.trigger) == []
        history.claim(QUEUE.trigger, "a", token="mine")
        assert complete(history, "a", "x", "y", "z", token="other").lease_lost
        assert complete(history, "a", "", "k é").done
        assert (store.triggers(), store.destinations(QUEUE.trigger)) == ([QUEUE.trigger], [QUEUE.destination])
        assert drain(store) == [b"a0", b"a1"]
        assert complete(history, "a", "", "k é").done
        assert drain(store) == []
        assert store.triggers() == []

    def test_outbox_messages_outlive_their_history_entry(self, history: DocumentHistory) -> None:
        complete(history, "a", "", history_ttl=0.001)
        while history.lookup(QUEUE.trigger, "a"):
            pass
        history.purge_expired()
        assert drain(_outbox(history)) == [b"a0"]

    def test_relay_with_expired_lease_does_not_affect_next_relay(self, history: DocumentHistory) -> None:
        store = _outbox(history)
        complete(history, "a", "")
        [(position, _, _)] = _take(store, "frozen", 0)
        assert drain(store) == [b"a0"]
        complete(history, "b", "")
        store.take(QUEUE, "relay", 60)
        store.settle(QUEUE, "frozen", [position], {})
        assert store.take(QUEUE, "frozen", 60) is None
        assert drain(store) == [b"b0"]

    @pytest.mark.parametrize(("retry", "expected"), [(True, [b"a0", b"a2", b"b0"]), (False, [b"a2", b"b0"])])
    def test_refused_message_blocks_only_the_messages_with_the_same_key(
        self, history: DocumentHistory, retry: bool, expected: list[bytes]
    ) -> None:
        store = _outbox(history)
        complete(history, "a", "k", "other", "k", "", "")
        rows = _take(store)
        store.settle(QUEUE, "relay", [], {rows[0][0]: "too large", rows[3][0]: "invalid"})
        assert drain(store) == [b"a1", b"a4"]
        assert store.destinations(QUEUE.trigger) == []
        complete(history, "b", "k")
        [backlog] = store.backlog(QUEUE.trigger)
        assert (backlog.waiting, backlog.refused, backlog.held) == (1, 2, 1)
        [refused] = store.refused(QUEUE, 1)
        assert (refused.key, refused.envelope, refused.reason) == ("k", b"a0", "too large")
        assert [store.resolve(refused, retry=retry), store.resolve(refused, retry=not retry)] == [True, False]
        assert drain(store) == expected

    def test_batch_read_from_storage_is_limited_in_bytes(self, history: DocumentHistory) -> None:
        complete(history, "a", "", "", padding=BATCH_BYTES)
        assert len(drain(_outbox(history))) == (1 if history.durable else 2)

    def test_delayed_messages_join_the_end_of_their_queue_in_the_order_due(self, history: DocumentHistory) -> None:
        store = _outbox(history)
        assert (store.next_due([QUEUE.trigger]), store.release_due(QUEUE.trigger, 5000)) == ({}, 0)
        _delay(history, late=2000, never=LATEST_DUE, z=999, y=999)
        complete(history, "a", "k")
        assert store.release_due(QUEUE.trigger, 998) == 0
        assert drain(store) == [b"a0"]
        assert store.destinations(QUEUE.trigger) == store.waiting([QUEUE.trigger]) == []
        assert store.backlog(QUEUE.trigger) == []
        assert store.triggers() == [QUEUE.trigger]
        assert store.next_due([QUEUE.trigger, "other"]) == {QUEUE.trigger: pytest.approx(999)}
        assert store.next_due(["other"]) == {}
        complete(history, "b", "k")
        assert [store.release_due(QUEUE.trigger, 2001) for _ in range(2)] == [3, 0]
        assert drain(store) == [b"b0", b"z", b"y", b"late"]
        assert store.release_due(QUEUE.trigger, LATEST_DUE + 1) == 1
        assert drain(store) == [b"never"]
        assert (store.triggers(), store.next_due([QUEUE.trigger])) == ([], {})

    def test_delayed_messages_are_listed_and_counted_and_have_an_age_only_when_overdue(self, history: DocumentHistory) -> None:
        store = _outbox(history)
        other = "queue:///a:1"
        _delay(history, second=2000, third=3000)
        _delay(history, other, first=1000)
        listed = [(message.queue, message.key, message.envelope, message.due) for message in store.delayed(QUEUE.trigger, 2)]
        assert listed == [((QUEUE.trigger, other), "k", b"first", 1000), (QUEUE, "k", b"second", 2000)]
        assert store.backlog_with_delayed(QUEUE.trigger, 1500) == [
            OutboxBacklog(QUEUE.trigger, other, waiting=0, refused=0, held=0, age=500, delayed=1),
            OutboxBacklog(*QUEUE, waiting=0, refused=0, held=0, age=0, delayed=2),
        ]

    def test_due_message_is_held_behind_a_refused_message_with_its_key(self, history: DocumentHistory) -> None:
        store = _outbox(history)
        _delay(history, due=1000)
        complete(history, "a", "k")
        [(position, _, _)] = _take(store)
        store.settle(QUEUE, "relay", [], {position: "too large"})
        store.release_due(QUEUE.trigger, 1000)
        assert drain(store) == []
        store.resolve(store.refused(QUEUE, 1)[0], retry=True)
        assert drain(store) == [b"a0", b"due"]

    def test_release_of_due_messages_is_limited_in_bytes(self, history: DocumentHistory) -> None:
        _delay(history, padding=BATCH_BYTES, first=1000, second=1000)
        assert _outbox(history).release_due(QUEUE.trigger, 2000) == (1 if history.durable else 2)

    def test_rewrite_changes_only_refused_and_held_messages_and_keeps_their_order(self, history: DocumentHistory) -> None:
        store = _outbox(history)
        complete(history, "a", "k", "k", "k")
        positions = [row[0] for row in _take(store)]
        store.settle(QUEUE, "relay", [], {positions[0]: "missing"})
        assert drain(store) == []
        assert store.held(QUEUE) == [(positions[1], "k", b"a1"), (positions[2], "k", b"a2")]
        for _ in range(2):
            store.rewrite(QUEUE, {positions[0]: b"\0\xff\n0", positions[1]: b"new1"})
        store.resolve(*store.refused(QUEUE, 10), retry=True)
        store.rewrite(QUEUE, {positions[2]: b"too late"})
        assert drain(store) == [b"\0\xff\n0", b"new1", b"a2"]

    def test_competing_relays_release_each_message_once(self, history: DocumentHistory) -> None:
        names = [f"m{number}" for number in range(200)]
        _delay(history, QUEUE.destination, 0, **dict.fromkeys(names, 1000))
        with ThreadPoolExecutor(3) as pool:
            assert sum(pool.map(_outbox(history).release_due, [QUEUE.trigger] * 3, [2000] * 3)) == 200
        assert drain(_outbox(history)) == [name.encode() for name in names]

    def test_names_that_differ_only_in_case_accents_or_spaces_are_different_queues_and_keys(self, history: DocumentHistory) -> None:
        store = _outbox(history)
        names = ["a", "A", "\u00e1", "a "]
        for name in names:
            outgoing = [Outgoing(destination, "", b"x") for destination in names]
            history.exchange([Complete(trigger=name, id="sends", token="mine", outgoing=outgoing)])
        assert sorted(store.triggers()) == sorted(store.destinations("a")) == sorted(names)
        assert [backlog.waiting for backlog in store.backlog("A")] == [1] * len(names)
        complete(history, "a", "a", *names)
        store.settle(QUEUE, "relay", [], {_take(store)[0][0]: "too large"})
        assert drain(store) == [b"a2", b"a3", b"a4"]
