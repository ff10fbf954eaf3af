"""Tests how a trigger sends its handlers' messages, and what happens if the broker does not confirm them (TR-36, TR-37, TR-45,
TR-71).
"""

import json
import sqlite3
import uuid
from dataclasses import replace

import pytest

from jmsclient import Delivery, Message, Status, Worker, connect, errors
from jmsclient.errors import SendError
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.testing import ScriptedBackend
from jmsclient.testing.scripted.backend import DEFAULT_CAPABILITIES
from jmsclient.testing.scripted.session import ScriptedSession
from jmsclient.testing.scripted.transport import ScriptedTransport
from jmsclient.transport.brokers.replies import note_temporary
from jmsclient.transport.endpoint import Peer
from jmsclient.trigger.sending import send_queue
from tests.support.trigger.publishing import (
    FULL,
    Q,
    raising,
    unconfirmed,
)
from tests.support.waiting import wait_until


@pytest.mark.parametrize("kind", ["plain", "async", "batch"])
def test_handlers_share_one_sender_and_count_as_busy_until_their_sends_are_confirmed(shop, kind):
    slots = 40 if kind == "batch" else 20
    shop.backend.hold_confirmations()
    shop.order(*["out"] * 60)
    with shop.worker(kind, concurrency=20) as worker:
        wait_until(lambda: worker.triggers[Q].calls == 20 and shop.backend.sent)
        assert len(shop.ran) <= slots
        assert shop.completed() == 0
        shop.backend.release_confirmations()
        wait_until(lambda: shop.completed() == 60)
    assert sorted(shop.bodies("out")) == sorted(shop.ran)
    assert len(shop.senders) == 1
    assert len(shop.attempts) < 60


@pytest.mark.parametrize(
    "error",
    [
        errors.ConnectionLostError,
        errors.RequestTimeoutError,
        errors.ResourceAllocationError,
        errors.DestinationPausedError,
        SendError,
    ],
)
@pytest.mark.slow_except(2)
def test_unsent_messages_are_resent_without_rerunning_handler(shop, events, error):
    shop.fault = raising(error("not now"))
    shop.order("first bad last")
    with shop.worker(retry=3):
        wait_until(lambda: len(shop.attempts) >= 3)
        assert shop.bodies("last") == []
        shop.fault = None
        wait_until(shop.completed)
    assert shop.ran == shop.bodies("first") == shop.bodies("bad") == shop.bodies("last") == ["m0"]
    assert [event.name for event in events].count("send_delayed") == 1


def test_order_of_each_key_is_kept_when_the_broker_accepts_only_part_of_a_send(shop):
    def one_at_a_time(contents, send):
        send(contents[:1])
        raise SendError("full", confirmed=[contents[0].message_id], unsent=[content.message_id for content in contents[1:]])

    shop.fault = one_at_a_time
    shop.order(*["bad bad"] * 12)
    with shop.worker(concurrency=8, order_by="key"):
        wait_until(lambda: shop.completed() == 12)
    numbers = [int(body[1:]) for body in shop.bodies("bad")]
    for key in range(3):
        assert [n for n in numbers if n % 3 == key] == sorted(2 * [*range(key, 12, 3)])


@pytest.mark.parametrize(
    ("product", "is_java", "sizes"),
    [
        ("ActiveMQ", False, [3, 1, 2]),
        ("apache-activemq-artemis", False, [3, 3, 3]),
        ("Apache Artemis", False, [3, 3, 3]),
        ("ActiveMQ", True, [3, 3, 3]),  # a Java sender divides a group by itself, whatever the product's name
    ],
)
def test_messages_with_one_duplicate_id_stay_in_one_transaction_only_on_artemis(monkeypatch, product, is_java, sizes):
    attempts, send = [], SenderCache.send

    def refuse_twice(sender, destination, contents, deadline=None):
        attempts.append(len(contents))
        if len(contents) == 3 and len(attempts) < 3:
            raise errors.ResourceAllocationError("full")
        send(sender, destination, contents, deadline)

    monkeypatch.setattr(SenderCache, "send", refuse_twice)
    monkeypatch.setattr(ScriptedTransport, "peer", Peer(product=product, version="1"))
    with ScriptedBackend(replace(DEFAULT_CAPABILITIES, transactions=True, refusal_ends_send=is_java)) as backend:
        worker = Worker(backend.url, history="memory:")

        @worker.trigger(Q)
        def split(order: str, delivery: Delivery):
            for text in order:
                delivery.send("lines", text, properties={"_AMQ_DUPL_ID": order})

        backend.deliver(Q, "abc")
        with worker:
            wait_until(lambda: worker.triggers[Q].counters["completed"])
        assert (attempts, [content.body() for content in backend.waiting("lines")]) == (sizes, list("abc"))


def test_blocked_destinations_do_not_block_other_destinations(shop):
    shop.fault = FULL
    shop.order(*[f"bad{n}" for n in range(10)], *["out"] * 10)
    with shop.worker(concurrency=12):
        wait_until(lambda: shop.completed() == 10)
        shop.fault = None
        wait_until(lambda: shop.completed() == 20)
    assert len(shop.senders) <= send_queue.MAX_THREADS


@pytest.mark.parametrize("error", [errors.MessageTooLargeError, errors.MessageFormatError, errors.InvalidDestinationError])
def test_permanently_refused_send_fails_only_its_own_call(shop, error):
    def refuse_one(contents, send):
        if any(content.body() == "m2" for content in contents):
            raise error("never")

    shop.fault = FULL
    shop.order(*["bad"] * 4)
    with shop.worker(concurrency=4, in_doubt="dead_letter"):
        wait_until(lambda: shop.attempts and len(shop.attempts[-1]) == 4)
        shop.fault = refuse_one
        wait_until(lambda: shop.completed() == 4)
    assert sorted(shop.bodies("bad")) == ["m0", "m1", "m3"]
    assert [letter.properties()["uuid"] for letter in shop.backend.waiting("DLQ")] == ["m2"]


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        ("plain", unconfirmed),
        ("async", unconfirmed),
        ("batch", unconfirmed),
        ("plain", raising(errors.InvalidDestinationError("no such queue"))),
        ("plain", raising(SendError("rejected without a reason"))),
    ],
)
@pytest.mark.slow_except(2)
def test_unconfirmed_send_is_parked_and_can_be_resent(shop, monkeypatch, kind, fault):
    monkeypatch.setattr(send_queue, "REFUSAL_TIMEOUT", 0.01)
    shop.fault = fault
    shop.order("first bad last", "first bad")
    with shop.worker(kind, lease=600, resolver=lambda request: Status.DUPLICATE):
        wait_until(lambda: len(shop.stored()) == 2)
        assert shop.stored() == {"m0": [("bad", "m0"), ("last", "m0")], "m1": [("bad", "m1")]}
        shown = json.loads(shop.cli("show", "m0", "--format", "json").output)
        assert (shown["reason"], shown["body"]) == ("send_in_doubt", "first bad last")
        assert "outgoing message 2 of 2" in shop.cli("show", "m0").output
        assert shop.cli("decide", "m0", "--send-again").exit_code == 0
        wait_until(lambda: len(shop.stored()) == 2)  # the fault persists
        shop.fault = None
        assert shop.cli("decide", "m0", "m1", "--send-again").exit_code == 0
        wait_until(lambda: shop.completed() == 2)
    assert shop.ran == shop.bodies("first") == sorted(shop.bodies("bad")) == ["m0", "m1"]
    (last,), stored = shop.backend.waiting("last"), shown["outgoing"][1]
    assert (last.message_id, last.expiration) == (stored["message_id"], stored["expiration"])
    assert (last.priority, last.properties()) == (7, {"tenant": "é"})


@pytest.mark.parametrize("outbox", [False, True])
def test_unexplained_refusal_by_a_temporary_destination_is_retried_briefly(shop, events, monkeypatch, outbox):
    monkeypatch.setattr(send_queue, "TEMPORARY_REFUSAL_TIMEOUT", 0.01)
    monkeypatch.setattr("jmsclient.outbox.sender.TEMPORARY_REFUSAL_TIMEOUT", 0.01)
    monkeypatch.setattr("jmsclient.outbox.relay.RETRY_INTERVAL", 0.02)
    note_temporary(error := errors.IllegalStateError("unknown reason"))
    real, refusals = ScriptedSession.open_sender, []

    def open_sender(session, destination, deadline):
        if destination.name == "bad":
            refusals.append(destination)
            raise error
        return real(session, destination, deadline)

    monkeypatch.setattr(ScriptedSession, "open_sender", open_sender)
    shop.order("bad", "out")
    with shop.worker(outbox=outbox):
        wait_until(lambda: "outbox_refused" in [event.name for event in events] if outbox else shop.stored())
        wait_until(lambda: shop.bodies("out") == ["m1"])
    assert shop.ran == ["m0", "m1"]
    assert len(refusals) >= 2


def test_join_with_an_unconfirmed_send_is_parked_with_its_outgoing_messages(shop):
    worker = Worker(shop.backend.url, history=shop.history)

    @worker.join(["left", "right"], kind="and", activation="order")
    def ship(bodies: list[str], delivery: Delivery):
        shop.ran.append(bodies)
        delivery.send("bad", "parcel")

    shop.fault = unconfirmed
    with worker:
        for side in ("left", "right"):
            shop.backend.deliver(side, Message(side, properties={"order": "7"}))
        wait_until(lambda: shop.stored() == {"7": [("bad", "parcel")]})
        assert sorted(json.loads(shop.cli("show", "7", "--format", "json").output)["body"]) == ["left", "right"]
        shop.fault = None
        shop.cli("decide", "7", "--send-again")
        wait_until(lambda: shop.bodies("bad") == ["parcel"])
    assert len(shop.ran) == 1


def test_send_again_option_requires_stored_outgoing_messages(shop):
    shop.history.park(Q, "m0", token="t", envelope=b"", reason="abandoned")
    assert "without outgoing messages" in str(shop.cli("decide", "m0", "--send-again").exception)
    assert shop.cli("decide", "m0", "--send-again", "--new").exit_code == 2
    assert shop.history.decided() == []


@pytest.mark.parametrize(("policy", "sent", "dead"), [("run", 1, 0), ("acknowledge", 0, 0), ("dead_letter", 0, 1)])
def test_unconfirmed_send_follows_the_in_doubt_policy_without_rerunning_the_handler(shop, policy, sent, dead):
    shop.fault = unconfirmed
    shop.order("bad")
    with shop.worker(in_doubt=policy, lease=600):
        wait_until(lambda: shop.attempts)
        shop.fault = None
        wait_until(shop.completed)
    assert (shop.ran, len(shop.bodies("bad")), len(shop.bodies("DLQ"))) == (["m0"], sent, dead)


def test_next_worker_sends_messages_left_unsent_by_stop(shop):
    shop.fault = FULL
    shop.order("first bad")
    with shop.worker() as worker:
        wait_until(lambda: len(shop.attempts) >= 2)
        worker.stop(0)
    assert shop.stored() == {}
    shop.fault = None
    with shop.worker():
        wait_until(shop.completed)
    assert shop.ran == shop.bodies("first") == shop.bodies("bad") == ["m0"]


@pytest.mark.slow
def test_stop_parks_unconfirmed_send(shop):
    shop.backend.hold_confirmations()
    shop.order("out")
    with shop.worker() as worker:
        wait_until(lambda: shop.backend.sent)
        worker.stop(0)
    shop.backend.release_confirmations()
    assert shop.stored() == {"m0": [("out", "m0")]}


@pytest.mark.parametrize(("fault", "runs"), [(FULL, 1), (unconfirmed, 2)])
def test_history_transaction_commits_only_after_send_confirmation(shop, tmp_path, fault, runs):
    def once(contents, send):
        shop.fault = None
        fault(contents, send)

    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        worker = Worker(shop.backend.url, history=history)

        @worker.trigger(Q, lease=600, outbox=False)
        def book(delivery: Delivery, transaction: HistoryTransaction):
            shop.ran.append(delivery.attempt)
            delivery.send("bad", "invoice")

        shop.fault = once
        shop.order("order")
        with worker:
            wait_until(lambda: worker.triggers[Q].counters["completed"])
    assert (len(shop.ran), shop.bodies("bad")) == (runs, ["invoice"])


@pytest.mark.real
@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
def test_concurrent_sends_to_overflowing_rabbitmq_queue_all_arrive(rabbitmq42_url, events):
    import pika

    source, target, ran = f"orders-{uuid.uuid4().hex}", f"invoices-{uuid.uuid4().hex}", []
    with pika.BlockingConnection(pika.URLParameters(rabbitmq42_url)) as other:
        other.channel().queue_declare(target, durable=True, arguments={"x-max-length": 50, "x-overflow": "reject-publish"})
    worker = Worker(rabbitmq42_url, history="memory:")

    @worker.trigger(source, concurrency=100)
    def book(body: str, delivery: Delivery):
        ran.append(body)
        delivery.send(target, body)

    bodies = [f"{number:03}" for number in range(300)]
    with connect(rabbitmq42_url) as connection, worker:
        session = connection.create_session()
        session.create_producer(source).send_many(bodies)
        wait_until(lambda: any(event.name == "send_delayed" for event in events))
        consumer = session.create_consumer(target)
        assert sorted(consumer.receive(30).body for _ in bodies) == sorted(ran) == bodies
