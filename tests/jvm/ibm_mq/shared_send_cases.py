"""What arrives if the sends of several received messages share a batch or their Java calls, on the IBM MQ double."""

import math
import re
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import jpype
import pytest

from jmsclient import ConnectionLostError, Delivery, Message, MessageKind, Worker
from jmsclient.history import open_history
from jmsclient.message.envelope import decode
from jmsclient.trigger.sending import shared_attempt
from jmsclient_jvm.sending.sharing import JvmSharedSend, TaskState
from tests.jvm.ibm_mq.fixtures import URL, put
from tests.support.waiting import wait_until

COUNT, CONCURRENCY, MARKED = 300, 8, 200
REQUEST, REPLY, PASS_MSG_ID = 1, 2, 128


def arrived(manager, queue="OUT"):
    return [re.search(rb"\[(.+)\]", bytes(stored.data())[-20:])[1].decode() for stored in iter(lambda: manager.get(queue), None)]


def reply(order, delivery):
    delivery.reply(f"[{order}]")


def test_oversized_message_keeps_back_the_earlier_sends_of_its_order(manager):
    worker, sizes = Worker(URL, history=None), []

    @worker.trigger("ORDERS", batch=3, batch_wait=10)
    def split(deliveries: list[Delivery]):
        sizes.append(len(deliveries))
        for delivery in deliveries:
            order = delivery.message.text
            delivery.send("OUT", f"[{order}1]")
            delivery.send("OUT", f"[{order}2]{'MARK' * (order == 'a')}")

    jpype.JClass("Faults").add("send", "OUT", 2030, "MARK")
    for order in "abc":
        put("ORDERS", order)
    with worker:
        wait_until(lambda: manager.depth("OUT") >= 4 and manager.depth("DLQ") == 1)
    assert sizes[0] == 3
    assert arrived(manager) == ["b1", "b2", "c1", "c2"]


class Scene:
    """A worker whose handler sends two messages per order. The second has a mark for the order `MARKED`."""

    def __init__(self, manager, history):
        self.manager, self.history, self.faults = manager, history, jpype.JClass("Faults")
        self.runs, self.ids, self.states = [], [], Counter()

    def split(self, order, delivery):
        delivery.send("OUT", f"[{order} a]")
        delivery.send("OUT", f"[{order} b]{'MARK' * (int(order) == MARKED)}")

    def run(self, send=None, **fields):
        """Handle all orders, which have these MQMD fields, and return those that are In Doubt."""
        worker = Worker(URL, history=self.history)

        @worker.trigger("ORDERS", concurrency=CONCURRENCY)
        def handle(order: str, delivery: Delivery):
            self.runs.append(int(order))
            (send or self.split)(order, delivery)

        sessions = self.manager.openSessions.get()
        with worker:
            # The marked order comes alone, so that it finds a free session, and is certain to be a shared send.
            for numbers in (range(MARKED), [MARKED], range(MARKED + 1, COUNT)):
                for number in numbers:
                    self.ids.append(bytes(put("ORDERS", str(number), **fields).getMsgId()))
                wait_until(lambda: len(self.runs) > number and not worker.triggers["ORDERS"].buffer["buffered"])  # noqa: B023
        assert self.manager.openSessions.get() == sessions
        assert sorted(self.runs) == list(range(COUNT))
        assert self.states[TaskState.COMMITTED]
        with open_history(self.history) as store:
            return {int(decode(parked.envelope).body()) for parked in store.in_doubt()}

    def missing(self):
        """Return the orders without messages. Every other order must have both, once and in order."""
        parts = dict.fromkeys(range(COUNT), "")
        for order, part in map(str.split, arrived(self.manager)):
            parts[int(order)] += part
        assert set(parts.values()) <= {"ab", ""}
        return {order for order, sent in parts.items() if not sent}


@pytest.fixture
def scene(manager, tmp_path, monkeypatch):
    with open_history(url := f"sqlite:{tmp_path}/history.db") as store:
        store.trust()
    scene, record = Scene(manager, url), JvmSharedSend.record

    def counting_record(send, state, *arguments):
        scene.states[state] += 1
        scene.context = send.connection
        if scene.is_transient and state != TaskState.COMMITTED:
            scene.faults.clear()
        record(send, state, *arguments)

    scene.is_transient = False
    monkeypatch.setattr(JvmSharedSend, "record", counting_record)
    return scene


def test_each_message_arrives_once_and_in_the_order_of_its_call(scene):
    assert (scene.run(), scene.missing()) == (set(), set())
    assert scene.manager.peakSessions.get() <= 3 * CONCURRENCY + 3


@pytest.mark.parametrize(("call", "reason"), [("commit", 2003), ("send", 2053), ("send", 2051)])
def test_refused_call_is_sent_again(scene, call, reason):
    scene.is_transient = True
    scene.faults.add(call, "OUT", reason, "MARK")
    assert (scene.run(), scene.missing()) == (set(), set())
    assert scene.states[TaskState.COMMIT_FAILED if call == "commit" else TaskState.SEND_FAILED] == 1


def test_unconfirmed_commit_leaves_only_its_own_call_in_doubt(scene):
    scene.faults.add("committed", "OUT", 0, "MARK")
    assert (scene.run(), scene.missing()) == ({MARKED}, set())
    assert scene.states[TaskState.COMMIT_FAILED] == 1


@pytest.mark.parametrize("end", ["timeout", "loss"])
def test_unanswered_commit_is_in_doubt_and_not_sent_again(scene, monkeypatch, end):
    def lose_connection():
        wait_until(scene.faults.count.get)
        scene.context.lose(ConnectionLostError("the network is down"))

    scene.is_transient = True
    scene.faults.add("committed", "OUT", scene.faults.STALL, "MARK")
    with ThreadPoolExecutor() as threads:
        if end == "loss":
            threads.submit(lose_connection)
        else:
            monkeypatch.setattr(shared_attempt, "SEND_TIMEOUT", 0.5)
        assert (scene.run(), scene.missing()) == ({MARKED}, set())
    assert scene.states[TaskState.COMMITTING] == 1


def test_each_message_goes_to_its_own_queue(scene):
    assert not scene.run(lambda order, delivery: delivery.send(f"OUT{int(order) % 2}", f"[{order}]"))
    for parity in range(2):
        assert sorted(map(int, arrived(scene.manager, f"OUT{parity}"))) == list(range(parity, COUNT, 2))


def test_oversized_message_parks_only_its_own_call(scene):
    scene.faults.add("send", "OUT", 2030, "MARK")
    assert (scene.run(), scene.missing()) == ({MARKED}, {MARKED})
    assert scene.states[TaskState.SEND_FAILED] == 1


def test_sends_continue_at_the_session_limit(scene):
    scene.manager.maxSessions.set(scene.manager.openSessions.get() + CONCURRENCY + 3)
    assert (scene.run(), scene.missing()) == (set(), set())


def test_maps_are_shared_with_their_headers(scene, session):
    def send_map(order, delivery):
        delivery.send("OUT", Message({"order": int(order)}, kind=MessageKind.MAP, correlation_id=order), priority=7)

    assert not scene.run(send_map)
    sent = [(message.body["order"], message.correlation_id, message.priority) for message in session.create_browser("OUT")]
    assert sorted(sent) == [(number, str(number), 7) for number in range(COUNT)]


@pytest.mark.parametrize("seconds", [sys.maxsize, math.inf])
def test_time_to_live_beyond_a_java_long_fails_no_call(scene, seconds):
    def send(order, delivery):
        for part in "ab":
            delivery.send("OUT", f"[{order} {part}]", time_to_live=seconds if int(order) == MARKED else None)

    assert (scene.run(send), scene.missing()) == (set(), set())


@pytest.mark.parametrize("report", [0, PASS_MSG_ID])
@pytest.mark.parametrize(("queue", "persistence"), [("ANSWERS", 1), ("AMQ.5F", 0)])
def test_shared_replies_keep_their_requests_ids(scene, queue, persistence, report):
    assert not scene.run(reply, MsgType=REQUEST, ReplyToQ=queue, Report=report, Persistence=persistence)
    replies = [stored.md() for stored in iter(lambda: scene.manager.get(queue), None)]
    assert sorted(bytes(md.getCorrelId()) for md in replies) == sorted(scene.ids)
    assert {(md.getMsgType(), bytes(md.getMsgId()) in scene.ids) for md in replies} == {(REPLY, bool(report))}


def test_shared_reply_to_a_deleted_queue_is_dropped(scene, caplog):
    def delete_and_reply(order, delivery):
        if int(order) == MARKED:
            scene.manager.missing.add("AMQ.5F")
        reply(order, delivery)

    assert not scene.run(delete_and_reply, MsgType=REQUEST, ReplyToQ="AMQ.5F", Persistence=0)
    assert sorted(map(int, arrived(scene.manager, "AMQ.5F"))) == list(range(MARKED))
    assert scene.states[TaskState.SEND_FAILED]
    assert "is dropped" in caplog.text


def test_shared_reply_that_is_refused_as_persistent_arrives_once(scene):
    def reply_persistently(order, delivery):
        delivery.reply(f"[{order}]", persistent=int(order) >= MARKED)

    assert not scene.run(reply_persistently, MsgType=REQUEST, ReplyToQ="AMQ.5F")
    assert sorted(map(int, arrived(scene.manager, "AMQ.5F"))) == list(range(COUNT))
    assert scene.states[TaskState.SEND_FAILED]
