"""Shared sends that block, on the ActiveMQ Classic at JVM_URL. BROKER_GROUP is its process group, and `q.small` holds 20 kB."""

import os
import signal
import threading
import time
import uuid
from collections import Counter
from contextlib import contextmanager

import pytest

from jmsclient import AcknowledgeMode, Delivery, Worker, connect
from jmsclient.history import open_history
from jmsclient.message.envelope import decode
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.sending.sharing import JvmSharedSend, TaskState
from tests.support.waiting import wait_until

URL, SMALL, CONCURRENCY = os.environ["JVM_URL"], "q.small", 8


class Scene:
    """A worker that sends each order to the queue that it names."""

    def __init__(self, session, history):
        self.session, self.history, self.source, self.free = session, history, uuid.uuid4().hex, uuid.uuid4().hex
        self.worker, self.runs, self.sent, self.states = Worker(URL, history=history), [], [], Counter()
        self.before_send = lambda: None

        @self.worker.trigger(self.source, concurrency=CONCURRENCY)
        def forward(order: str, delivery: Delivery):
            self.before_send()
            self.runs.append(order)
            delivery.send(order.split()[0], order)

    def order(self, queue, count, size=0):
        orders = [f"{queue} {len(self.sent) + number} {'x' * size}" for number in range(count)]
        self.session.create_producer(self.source).send_many(orders)
        self.sent += orders
        return orders

    def take(self, queue, count=0):
        """Return `count` messages, and any that follow at once."""
        with self.session.create_consumer(queue) as consumer:
            texts = [consumer.receive(30).text for _ in range(count)]
            return sorted(texts + [message.text for message in iter(lambda: consumer.receive(0.5), None)])

    def warm_up(self, queue):
        """Send until the calls for this queue have sessions to share."""
        goal = self.states[TaskState.COMMITTED] + 4 * CONCURRENCY
        while self.states[TaskState.COMMITTED] < goal:
            assert len(self.sent) < 1000, "the calls share no sends"
            orders = self.order(queue, 3 * CONCURRENCY)
            assert self.take(queue, len(orders)) == sorted(orders)

    def parked(self):
        with open_history(self.history) as store:
            return {decode(parked.envelope).body() for parked in store.in_doubt()}


@pytest.fixture
def scene(tmp_path, monkeypatch):
    with open_history(history := f"sqlite:{tmp_path}/history.db") as store:
        store.trust()
    record = JvmSharedSend.record

    def counting_record(send, state, *arguments):
        scene.states[state] += 1
        record(send, state, *arguments)

    monkeypatch.setattr(JvmSharedSend, "record", counting_record)
    with connect(URL) as connection:
        yield (scene := Scene(connection.create_session(AcknowledgeMode.AUTO), history))
    assert max(Counter(scene.runs).values()) == 1


@contextmanager
def frozen_at_next_sends(scene):
    """Freeze the broker just before several handlers send, and yield their orders."""
    group, ready = int(os.environ["BROKER_GROUP"]), threading.Barrier(5)
    scene.before_send = lambda: (ready.wait(30), ready.wait(30))
    orders = scene.order(scene.free, ready.parties - 1)
    ready.wait(30)
    os.killpg(group, signal.SIGSTOP)
    try:
        ready.wait(30)
        yield orders
    finally:
        os.killpg(group, signal.SIGCONT)


def test_blocked_sends_arrive_once_when_the_queue_has_room(scene):
    with scene.worker:
        scene.warm_up(SMALL)
        orders = scene.order(SMALL, 40, size=2000)
        wait_until(lambda: scene.states[TaskState.CANCELLED])
        assert scene.take(SMALL, len(orders)) == sorted(orders)
    assert not scene.parked()


def test_full_queue_holds_up_no_free_one(scene):
    with scene.worker:
        scene.warm_up(SMALL)
        scene.warm_up(scene.free)
        stuck = []
        while not scene.states[TaskState.CANCELLED]:
            committed = scene.states[TaskState.COMMITTED]
            stuck += scene.order(SMALL, 1, size=6000)
            wait_until(lambda: scene.states[TaskState.CANCELLED] or scene.states[TaskState.COMMITTED] > committed)  # noqa: B023
        scene.warm_up(scene.free)
        assert scene.take(SMALL, len(stuck)) == sorted(stuck)
    assert not scene.parked()


def test_sends_to_a_frozen_broker_arrive_once_afterwards(scene, monkeypatch):
    with scene.worker:
        scene.warm_up(scene.free)
        opened, create = [], JvmContext.create_session
        monkeypatch.setattr(JvmContext, "create_session", lambda *arguments: opened.append(1) or create(*arguments))
        with frozen_at_next_sends(scene) as orders:
            wait_until(lambda: scene.states[TaskState.CANCELLED])
            time.sleep(3)  # long enough for the ordinary attempts to give up too
            assert len(opened) <= len(orders)
        assert scene.take(scene.free, len(orders)) == sorted(orders)
    assert not scene.parked()


def test_sends_that_a_frozen_broker_confirms_after_a_stop_are_not_committed(scene, monkeypatch):
    with scene.worker:
        scene.warm_up(scene.free)
        cancelled = scene.states[TaskState.CANCELLED]  # on a busy machine, the warm-up can have slow sends too
        has_begun, run = threading.Event(), JvmSharedSend.run_together
        monkeypatch.setattr(JvmSharedSend, "run_together", lambda _, *arguments: has_begun.set() or run(*arguments))
        with frozen_at_next_sends(scene) as orders:
            wait_until(lambda: set(orders) <= set(scene.runs) and has_begun.is_set())
            pipeline = scene.worker.triggers[scene.source].pipeline
            stopping = threading.Thread(target=scene.worker.stop, kwargs={"timeout": 0.3})
            stopping.start()
            wait_until(lambda: scene.states[TaskState.CANCELLED] > cancelled)
            wait_until(lambda: not pipeline.alive)  # until the grace period has ended, another attempt may still commit
        stopping.join()
    assert scene.take(scene.free) == []
