"""Tests that a `Texts` batch, which stays one object while it is stored, behaves like individual messages.

The first tests drive two queues identically, one with batches and one with entries, and compare the results. The other tests use
the broker and vary the events between a send and its write (T4 to T6, IF-7, IF-11).
"""

from __future__ import annotations

import itertools
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jmsclient.errors import JmsClientError, SendError, StoreError
from jmsclient.message import Texts
from jmsclient.transport.contract import ACCEPT, RETRY
from jmsclient_embedded.queues.entry import MessageOwner, QueueEntry
from jmsclient_embedded.queues.queue import MessageQueue
from jmsclient_embedded.settings import QueueSettings
from tests.support.embedded.client import Client, Connect, content
from tests.support.embedded.invariants import check, check_queue
from tests.support.fork_server import run_python
from tests.support.random_cases import tries
from tests.support.waiting import TIMEOUT

NOW, WALL = 50.0, 1000.0
QUEUE_SETTINGS: tuple[dict[str, Any], ...] = (
    {},
    {},
    {},
    {"unit_of_order": "u"},
    {"bytes_threshold_high": 10, "bytes_threshold_low": 5},
)
"""Queue settings to draw from. Most of them do not require the queue to inspect each message."""


def texts(*bodies: str, **headers: Any) -> Texts:
    common = {"destination": "queue:///q", "persistent": True, "priority": 4, "timestamp": 1.0, **headers}
    return Texts(list(bodies), [f"ID:{body}" for body in bodies], **common)


# -- the queue -----------------------------------------------------------------------------------------------------------------


class BatchQueueDriver:
    """A queue with one owner."""

    def __init__(self, *, batched: bool, **queue_settings: Any) -> None:
        self.queue = MessageQueue("q", QueueSettings(**queue_settings))
        self.owner = MessageOwner(self.queue, 1, "consumer-1")
        self.queue.owners[1] = self.owner
        self._batched = batched
        self._sequence = itertools.count(1)
        self._sent: list[Any] = []

    def _reserve(self, count: int) -> int:
        first, *_ = (next(self._sequence) for _ in range(count))
        return first

    def begin(self, priority: int, number: int) -> None:
        bodies = ["x" * index for index in range(number)]
        if self._batched:
            sent = texts(*bodies, priority=priority)
            self.queue.begin_texts(sent, self._reserve)
            self._sent.append(sent)
        else:
            entries = [QueueEntry(next(self._sequence), content(body, priority=priority), stored=True) for body in bodies]
            self.queue.begin_send(entries)
            self._sent.append(entries)

    def end(self, index: int, stored: bool) -> None:
        sent = self._sent.pop(index)
        if self._batched:
            self.queue.end_texts(sent, WALL) if stored else self.queue.fail_texts(sent)
        elif stored:
            self.queue.end_send(sent, WALL)
        else:
            self.queue.fail_send(sent)

    def add(self, priority: int) -> None:
        self.queue.add([QueueEntry(next(self._sequence), content("other", priority=priority, persistent=False))], WALL)

    def put(self, priority: int) -> None:
        assert self.queue.put([content("bare", priority=priority, persistent=False)], self._sequence.__next__)

    def take(self, max_count: int) -> list[tuple[int, bool, str]]:
        granted, _ = self.queue.take(self.owner, max_count, WALL)
        return [(entry.sequence, entry.stored, str(entry.content.body())) for entry in granted]

    def requeue(self) -> None:
        self.queue.requeue([entry for entry in self.owner.held.values() if isinstance(entry, QueueEntry)], counted=True, now=NOW)

    def accept(self) -> None:
        self.queue.accept([entry for entry in self.owner.held.values() if isinstance(entry, QueueEntry)])

    def pause(self, paused: bool) -> None:
        self.queue.pause_insertion(paused)

    def describe(self) -> list[tuple[int, str, bool, int]]:
        """Return a summary of every message that no owner holds."""
        return sorted((entry.sequence, entry.state_name, entry.stored, entry.size) for entry in self.queue.unheld())

    def check(self) -> None:
        check_queue(self.queue, [self.owner])


@pytest.mark.slow
@settings(max_examples=tries(300))
@given(st.data())
def test_stored_text_batches_behave_like_individual_entries(data: st.DataObject) -> None:
    queue_settings: dict[str, Any] = data.draw(st.sampled_from(QUEUE_SETTINGS))
    drivers = [BatchQueueDriver(batched=True, **queue_settings), BatchQueueDriver(batched=False, **queue_settings)]
    open_sends, paused = 0, False
    for _ in range(data.draw(st.integers(1, 25))):
        steps = ["begin", "begin", "take", "take", "accept", "requeue", "describe", "check", "add", "put", "pause"]
        step = data.draw(st.sampled_from(steps + ["end"] * 4 * bool(open_sends)))
        arguments: tuple[Any, ...] = ()
        if step == "begin":
            open_sends += 1
            arguments = (data.draw(st.integers(3, 5)), data.draw(st.integers(1, 4)))
        elif step == "end":
            arguments = (data.draw(st.integers(0, open_sends - 1)), data.draw(st.integers(0, 3)) > 0)
            open_sends -= 1
        elif step == "take":
            arguments = (data.draw(st.integers(1, 5)),)
        elif step in ("add", "put"):
            if step == "put" and (queue_settings or paused):
                continue
            arguments = (data.draw(st.integers(3, 5)),)
        elif step == "pause":
            paused = not paused
            arguments = (paused,)
        from_batches, from_entries = (getattr(driver, step)(*arguments) for driver in drivers)
        assert from_batches == from_entries
        assert drivers[0].queue.statistics() == drivers[1].queue.statistics()
    for driver in drivers:
        driver.check()
    assert drivers[0].describe() == drivers[1].describe()


def test_stored_text_batch_is_not_expanded_until_taken() -> None:
    driver = BatchQueueDriver(batched=True)
    sent = texts("a", "b", "c")
    driver.queue.begin_texts(sent, lambda count: 7)
    assert driver.queue.uncommitted == driver.queue.stats.pending == 3
    driver.queue.end_texts(sent, WALL)
    assert sent.untouched
    assert driver.take(2) == [(7, True, "a"), (8, True, "b")]
    assert driver.queue.stats.visible == 1


# -- the broker ----------------------------------------------------------------------------------------------------------------


class BlockedDisk:
    """Blocks the store's writes until `unblock` is called, and fails them if `error` is set."""

    def __init__(self, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
        store = client.broker.store
        assert store is not None
        self.error: StoreError | None = None
        self._write = store.write
        self._begun, self._unblocked = threading.Event(), threading.Event()
        monkeypatch.setattr(store, "write", self._blocked_write)

    def _blocked_write(self, changes: Any) -> None:
        self._begun.set()
        assert self._unblocked.wait(TIMEOUT)
        if self.error is not None:
            raise self.error
        self._write(changes)

    def wait_for_write(self) -> None:
        assert self._begun.wait(TIMEOUT)

    def unblock(self) -> None:
        self._unblocked.set()


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"embedded:?store={tmp_path / 'shop.db'}"


@pytest.fixture
def disk(client: Client, monkeypatch: pytest.MonkeyPatch) -> Iterator[BlockedDisk]:
    client.send("first")
    disk = BlockedDisk(client, monkeypatch)
    yield disk
    disk.error = None
    disk.unblock()
    client.session.flush(None)
    check(client.broker)


def start_send(client: Client, *bodies: str) -> tuple[threading.Thread, list[JmsClientError]]:
    """Start a send on a new thread. Return the thread and a list that receives the send's error."""
    errors: list[JmsClientError] = []

    def send() -> None:
        try:
            client.send(*bodies)
        except JmsClientError as error:
            errors.append(error)

    thread = threading.Thread(target=send)
    thread.start()
    return thread, errors


@pytest.mark.parametrize("looked_at", [False, True])
def test_text_batch_becomes_visible_in_order_when_stored(client: Client, disk: BlockedDisk, looked_at: bool) -> None:
    thread, errors = start_send(client, "a", "b", "c")
    disk.wait_for_write()
    client.send(content("later", persistent=False))
    if looked_at:
        assert client.states() == [("visible", 0)] * 2 + [("send", 0)] * 3
    assert client.stats().pending_by_kind.uncommitted_sent == 3
    disk.unblock()
    thread.join(TIMEOUT)
    assert errors == []
    assert client.bodies() == ["first", "a", "b", "c", "later"]


@pytest.mark.parametrize("looked_at", [False, True])
def test_text_batch_is_discarded_when_write_fails(client: Client, disk: BlockedDisk, looked_at: bool) -> None:
    thread, errors = start_send(client, "a", "b")
    disk.wait_for_write()
    if looked_at:
        client.states()
    disk.error = StoreError("disk full")
    disk.unblock()
    thread.join(TIMEOUT)
    (error,) = errors
    assert isinstance(error, SendError)
    assert len(error.unsent) == 2
    assert client.counts() == (1, 0)
    assert client.stats().messages_received == 1
    disk.error = None
    client.send("again")
    assert client.bodies() == ["first", "again"]


def test_queue_deleted_during_write_discards_text_batch(client: Client, disk: BlockedDisk) -> None:
    sender = threading.Thread(target=client.send, args=("a", "b"), kwargs={"queue": "gone"})
    sender.start()
    disk.wait_for_write()
    assert client.stats("gone").messages_pending == 2
    dispatch_queue = client.broker.dispatcher.queues["gone"]
    client.broker.executor.call(lambda: setattr(dispatch_queue, "deleted", True))
    disk.unblock()
    sender.join(TIMEOUT)
    client.session.flush(None)
    assert client.stats("gone").messages_pending == 0
    store = client.broker.store
    assert store is not None
    assert [row.content.body() for row in store.load()] == ["first"]


def test_pause_during_write_withholds_text_batch(client: Client, disk: BlockedDisk) -> None:
    thread, _ = start_send(client, "a", "b")
    disk.wait_for_write()
    client.broker.executor.call(lambda: client.broker.dispatcher.queues["q"].queue.pause_insertion(True))
    disk.unblock()
    thread.join(TIMEOUT)
    assert client.states() == [("visible", 0), ("paused", 0), ("paused", 0)]
    client.broker.executor.call(lambda: client.broker.dispatcher.queues["q"].queue.pause_insertion(False))
    assert client.bodies() == ["first", "a", "b"]


def test_receiver_with_a_selector_opened_during_a_write_receives_the_text_batch(client: Client, disk: BlockedDisk) -> None:
    thread, _ = start_send(client, "a", "b")
    disk.wait_for_write()
    _, sink = client.receiver(demand=5, selector="JMSPriority = 4")
    disk.unblock()
    thread.join(TIMEOUT)
    sink.wait(3)
    assert sink.bodies == ["first", "a", "b"]


def test_text_batch_and_settlements_survive_restart(connect: Connect, url: str) -> None:
    client = connect(url)
    client.send("a", "b", "c", "ü", "d")
    client.send("e", "f")
    receiver, arrivals = client.take(7, hand_over=True)
    assert all(arrival.tag.stored for arrival in arrivals)
    receiver.settle(arrivals[:1], ACCEPT)
    receiver.settle(arrivals[1:2], RETRY)
    client.transport.close(None)
    client = connect(url)
    assert client.states() == [("visible", 1)] * 6
    redelivered = client.take(6)[1]
    assert [arrival.content.body() for arrival in redelivered] == ["b", "c", "ü", "d", "e", "f"]
    assert [arrival.content.message_id for arrival in redelivered] == [arrival.content.message_id for arrival in arrivals[1:]]
    for arrival in redelivered:
        assert [arrival.content.header(name) for name in ("destination", "priority", "timestamp", "persistent")] == [
            "queue:///q", 4, 1.0, True,
        ]  # fmt: skip


def test_text_batch_works_with_quota_transaction_and_topic(connect: Connect, url: str) -> None:
    client, tx = connect(url), connect(url, transacted=True)
    client.admin.create_quota("small", messages_maximum=2)
    client.admin.create_queue("limited", quota="small")
    with pytest.raises(SendError) as raised:
        client.send("a", "b", "c", queue="limited", room=0.0)
    assert (len(raised.value.confirmed), len(raised.value.unsent)) == (2, 1)
    assert client.bodies("limited") == ["a", "b"]
    tx.send("d", "e")
    assert client.stats().pending_by_kind.uncommitted_sent == 2
    tx.commit()
    assert client.bodies() == ["d", "e"]
    client.send("nobody listens", queue="topic:///t")
    client.transport.close(None)
    tx.transport.close(None)
    assert connect(url).bodies("limited") == ["a", "b"]


_PROGRAM = """
import os, sys
import jmsclient

connection = jmsclient.connect(sys.argv[1])
session = connection.create_session(jmsclient.AcknowledgeMode.CLIENT)
session.create_producer("q").send_many(["acknowledged", "seen", "windowed", "waiting"])
consumer = session.create_consumer("q", prefetch=3)
consumer.receive(10.0)
session.acknowledge()
assert consumer.receive(10.0).text == "seen"
os.kill(os.getpid(), 9)
"""


@pytest.mark.rule("IF-11")
@pytest.mark.slow
def test_send_many_and_delivery_counts_survive_sigkill(connect: Connect, url: str) -> None:
    done = run_python("-c", _PROGRAM, url)
    assert done.returncode == -signal.SIGKILL, done.stderr
    client = connect(url)
    assert client.states() == [("visible", 1), ("visible", 0), ("visible", 0)]
    assert client.bodies() == ["seen", "windowed", "waiting"]
