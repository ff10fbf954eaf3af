"""The outbox contract, on every kind of history."""

from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from jmsclient.history import open_history
from jmsclient.history.commands import CommandBatch, Complete, DelayedOutgoing, Outgoing
from jmsclient.history.outbox import BATCH_BYTES, LATEST_DUE, OutboxBacklog
from tests.support.outbox_store import QUEUE, complete, drain


def test_only_the_owners_first_completion_stores_messages(history):
    store = history.outbox
    assert store.triggers() == store.destinations(QUEUE.trigger) == store.backlog(QUEUE.trigger) == []
    history.claim(QUEUE.trigger, "a", token="mine")
    assert complete(history, "a", "x", "y", "z", token="other").lease_lost
    assert complete(history, "a", "", "k é").done
    assert (store.triggers(), store.destinations(QUEUE.trigger)) == ([QUEUE.trigger], [QUEUE.destination])
    assert drain(store) == [b"a0", b"a1"]
    assert complete(history, "a", "", "k é").done
    assert drain(store) == store.triggers() == []


def test_other_namespaces_are_listed_while_they_have_messages(shared_url):
    names = [f"{uuid4().hex} {{é}}:%" for _ in range(2)]
    with open_history(shared_url, namespace=names[0]) as ours, open_history(shared_url, namespace=names[1]) as theirs:
        complete(ours, "a", "")
        complete(theirs, "a", "")
        assert set(ours.outbox.other_namespaces()) & set(names) == {names[1]}
        drain(theirs.outbox)
        assert names[1] not in ours.outbox.other_namespaces()


def test_outgoing_messages_of_batched_completions_keep_their_order(history, monkeypatch):
    monkeypatch.setattr("jmsclient.history.sql.outbox.EXACT_COUNT", 10)
    bodies = [b" 1 \n\0\xff%d" % n for n in range(200)]
    messages = [Outgoing(QUEUE.destination, "", body) for body in bodies]
    like = Complete(trigger=QUEUE.trigger, id="", token="")
    group = CommandBatch(like, list("abc"), list("xyz"), outgoing=[messages[:1], [], messages[1:]])
    history.begin([group.part(0, 1), group.part(1, 3)]).replies()
    assert history.outbox.backlog(QUEUE.trigger)[0].waiting == 200
    assert drain(history.outbox) == bodies
    assert all(reply.done for reply in history.exchange(list(group.commands())))  # each entry has its own token


def test_outbox_messages_outlive_their_history_entry(history):
    complete(history, "a", "", history_ttl=0.001)
    while history.lookup(QUEUE.trigger, "a"):
        pass
    history.purge_expired()
    assert drain(history.outbox) == [b"a0"]


def test_relay_with_expired_lease_does_not_affect_next_relay(history):
    store = history.outbox
    complete(history, "a", "")
    [(position, _, _)] = store.take(QUEUE, "frozen", 0)
    assert drain(store) == [b"a0"]
    complete(history, "b", "")
    store.take(QUEUE, "relay", 60)
    store.settle(QUEUE, "frozen", [position], {})
    assert store.take(QUEUE, "frozen", 60) is None
    assert drain(store) == [b"b0"]


@pytest.mark.parametrize(("retry", "expected"), [(True, [b"a0", b"a2", b"b0"]), (False, [b"a2", b"b0"])])
def test_refused_message_blocks_only_the_messages_with_the_same_key(history, retry, expected):
    store = history.outbox
    complete(history, "a", "k", "other", "k", "", "")
    rows = store.take(QUEUE, "relay", 60)
    store.settle(QUEUE, "relay", [], {rows[0][0]: "too large", rows[3][0]: "invalid"})
    assert drain(store) == [b"a1", b"a4"]
    assert store.destinations(QUEUE.trigger) == []
    complete(history, "b", "k")
    [backlog] = store.backlog(QUEUE.trigger)
    assert (backlog.waiting, backlog.refused, backlog.held) == (1, 2, 1)
    [refused] = store.refused(QUEUE, 1)
    assert (refused.key, refused.envelope, refused.reason) == ("k", b"a0", "too large")
    store.resolve(refused, retry=retry)
    assert drain(store) == expected


def test_batch_read_from_storage_is_limited_in_bytes(history):
    complete(history, "a", "", "", padding=BATCH_BYTES)
    assert len(drain(history.outbox)) == (1 if history.durable else 2)


def delay(history, destination=QUEUE.destination, padding=0, **due_times):
    outgoing = [
        DelayedOutgoing.of(Outgoing(destination, "k", name.encode() + b"\xff" * padding), due) for name, due in due_times.items()
    ]
    history.exchange([Complete(trigger=QUEUE.trigger, id=uuid4().hex, token="mine", outgoing=outgoing)])


def test_delayed_messages_join_the_end_of_their_queue_in_the_order_due(history):
    store = history.outbox
    assert (store.next_due([QUEUE.trigger]), store.release_due(QUEUE.trigger, 5000)) == ({}, 0)
    delay(history, late=2000, never=LATEST_DUE, z=999, y=999)
    complete(history, "a", "k")
    assert store.release_due(QUEUE.trigger, 998) == 0
    assert drain(store) == [b"a0"]
    assert store.destinations(QUEUE.trigger) == store.waiting([QUEUE.trigger]) == store.backlog(QUEUE.trigger) == []
    assert store.triggers() == [QUEUE.trigger]
    assert store.next_due([QUEUE.trigger, "other"]) == {QUEUE.trigger: pytest.approx(999)}
    assert store.next_due(["other"]) == {}
    complete(history, "b", "k")
    assert [store.release_due(QUEUE.trigger, 2001) for _ in range(2)] == [3, 0]
    assert drain(store) == [b"b0", b"z", b"y", b"late"]
    assert store.release_due(QUEUE.trigger, LATEST_DUE + 1) == 1
    assert drain(store) == [b"never"]
    assert (store.triggers(), store.next_due([QUEUE.trigger])) == ([], {})


def test_delayed_messages_are_listed_and_counted_and_have_an_age_only_when_overdue(history):
    store, other = history.outbox, "queue:///a:1"
    delay(history, second=2000, third=3000)
    delay(history, other, first=1000)
    listed = [(message.queue, message.key, message.envelope, message.due) for message in store.delayed(QUEUE.trigger, 2)]
    assert listed == [((QUEUE.trigger, other), "k", b"first", 1000), (QUEUE, "k", b"second", 2000)]
    assert store.backlog_with_delayed(QUEUE.trigger, 1500) == [
        OutboxBacklog(QUEUE.trigger, other, waiting=0, refused=0, held=0, age=500, delayed=1),
        OutboxBacklog(*QUEUE, waiting=0, refused=0, held=0, age=0, delayed=2),
    ]


def test_due_message_is_held_behind_a_refused_message_with_its_key(history):
    store = history.outbox
    delay(history, due=1000)
    complete(history, "a", "k")
    [(position, _, _)] = store.take(QUEUE, "relay", 60)
    store.settle(QUEUE, "relay", [], {position: "too large"})
    store.release_due(QUEUE.trigger, 1000)
    assert drain(store) == []
    store.resolve(store.refused(QUEUE, 1)[0], retry=True)
    assert drain(store) == [b"a0", b"due"]


def test_release_of_due_messages_is_limited_in_bytes(history):
    delay(history, padding=BATCH_BYTES, first=1000, second=1000)
    assert history.outbox.release_due(QUEUE.trigger, 2000) == (1 if history.durable else 2)


def test_rewrite_changes_only_refused_and_held_messages_and_keeps_their_order(history):
    store = history.outbox
    complete(history, "a", "k", "k", "k")
    positions = [row[0] for row in store.take(QUEUE, "relay", 60)]
    store.settle(QUEUE, "relay", [], {positions[0]: "missing"})
    assert drain(store) == []
    assert store.held(QUEUE) == [(positions[1], "k", b"a1"), (positions[2], "k", b"a2")]
    for _ in range(2):
        store.rewrite(QUEUE, {positions[0]: b"\0\xff\n0", positions[1]: b"new1"})
    store.resolve(*store.refused(QUEUE, 10), retry=True)
    store.rewrite(QUEUE, {positions[2]: b"too late"})
    assert drain(store) == [b"\0\xff\n0", b"new1", b"a2"]


def test_competing_relays_release_each_message_once(history):
    names = [f"m{number}" for number in range(200)]
    delay(history, **dict.fromkeys(names, 1000))
    with ThreadPoolExecutor(3) as pool:
        assert sum(pool.map(history.outbox.release_due, [QUEUE.trigger] * 3, [2000] * 3)) == 200
    assert drain(history.outbox) == [name.encode() for name in names]
