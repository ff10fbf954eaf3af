"""Tests that a trigger keeps its position in a RabbitMQ stream, with and without a subscription."""

import json
import os
import re
import secrets
import sqlite3
import subprocess
import sys
import threading
import time
from collections import Counter
from dataclasses import replace
from functools import partial

import pytest

from jmsclient import ConfigurationError, Queue, Retry, Status, TransientError, Worker, connect
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history import open_history
from jmsclient.history.positions import SOURCE, PositionLease
from jmsclient.history.results import HistoryTransaction
from jmsclient.history.sql.store import SqlHistory
from jmsclient.message import envelope
from jmsclient.operations.dead_letter_queue import DeadLetterQueue
from jmsclient.operations.dead_letters import DeadLetterRetry, park_for_trigger
from jmsclient.trigger import stream_subscription
from jmsclient.worker.worker import config_of
from jmsclient_amqp.links import stream_receiver
from tests.support.amqp.rabbitmq import channel_to, texts
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300), pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")]

KILLS = int(os.environ.get("JMSCLIENT_TEST_STREAM_KILLS", "2"))
PROGRAM = """
import os, sys, time
from jmsclient import Retry, TransientError, Worker

url, history, stream, path = sys.argv[1:]
worker, file, failed = Worker(url, history=history), os.open(path, os.O_WRONLY | os.O_APPEND), set()

@worker.trigger(f"{stream}?offset=first", subscription=stream, name=stream, concurrency=4, lease=3, retry=Retry(3, first=0.05))
def book(body: bytes) -> None:
    if body.endswith(b"7") and body not in failed:
        failed.add(body)
        raise TransientError("busy")
    time.sleep(0.02)
    os.write(file, b"%s %d\\n" % (body, os.getpid()))

worker.run()
"""
DYING_PROGRAM = """
import os, sqlite3, sys
from jmsclient import Worker
from jmsclient.history import HistoryTransaction, SqlHistory

url, source, subscription, path = sys.argv[1:]
worker = Worker(url, history=SqlHistory(lambda: sqlite3.connect(path)))

@worker.trigger(source, subscription=subscription or None, name="book", max_deliveries=1, lease=1, history_ttl=3600)
def book(body: bytes, transaction: HistoryTransaction) -> None:
    os.write(1, body)
    if body != b"a":
        os._exit(0)

worker.run()
"""


@pytest.fixture
def url(rabbitmq42_url):
    return rabbitmq42_url


@pytest.fixture
def stream(url):
    name = "s" + secrets.token_hex(4)
    with channel_to(url) as channel:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "stream"})
    return name


@pytest.fixture
def send(url, stream):
    """Return a function that publishes messages without ids."""

    def send(bodies):
        with channel_to(url) as channel:
            for body in bodies:
                channel.basic_publish("", stream, body.encode())

    return send


@pytest.fixture
def history(tmp_path):
    with open_history(f"sqlite:{tmp_path}/history.db") as opened:
        yield opened


@pytest.fixture
def ran():
    return []


@pytest.fixture
def subscriber(url, stream, history, ran):
    def create(offset="first", handler=lambda body: None, subscription="billing", **settings):
        worker = Worker(url, history=history)

        @worker.trigger(f"{stream}?offset={offset}", name="book", subscription=subscription, **settings)
        def book(body: bytes) -> None:
            handler(body.decode())
            ran.append(body.decode())

        return worker

    return create


@pytest.mark.parametrize("subscription", [None, "billing"])
@pytest.mark.parametrize("offset", ["first", "next"])
def test_disable_and_enable_keep_position(subscriber, send, ran, offset, subscription):
    with subscriber(offset, subscription=subscription) as worker:
        send("abc")
        wait_until(lambda: "c" in ran)
        worker.triggers["book"].disable(TIMEOUT)
        send("de")
        worker.triggers["book"].enable()
        wait_until(lambda: "e" in ran)
    assert "".join(ran) == "abcde"


def test_stated_offset_applies_to_first_start_only(subscriber, send, ran, events):
    for offset, bodies in (("next", "ab"), ("first", "cd"), ("last", "ef")):
        with subscriber(offset):
            if offset == "next":
                send(bodies)
            wait_until(lambda last=bodies[-1]: last in ran)
        send({"next": "cd", "first": "ef", "last": ""}[offset])
    assert "".join(ran) == "abcdef"
    assert not texts(events, "stream_position")
    assert not texts(events, "duplicate")


def test_subscription_that_has_received_nothing_misses_nothing(subscriber, send, ran):
    with subscriber("next"):
        pass
    send("ab")
    with subscriber("next"):
        wait_until(lambda: ran == ["a", "b"])


def test_restart_delivers_only_unfinished_messages(subscriber, send, ran, events):
    def fail_b(body):
        if body == "b":
            raise TransientError("busy")

    send("abcd")
    with subscriber(handler=fail_b, concurrency=2, retry=Retry(2, first=3600)):
        wait_until(lambda: len(ran) == 3)
    send("e")
    with subscriber():
        wait_until(lambda: len(ran) == 5)
    assert sorted(ran[3:]) == ["b", "e"]
    assert not texts(events, "duplicate")


def test_one_worker_consumes_and_another_takes_over(subscriber, send, ran, events):
    others = []
    with subscriber() as first, subscriber(handler=others.append, lease=3):
        send("abc")
        wait_until(lambda: "c" in ran)
        first.stop()
        send("de")
        wait_until(lambda: "e" in ran)
    assert ("".join(ran), others) == ("abcde", ["d", "e"])
    assert len(texts(events, "stream_standby")) == 1


def test_worker_stands_by_after_losing_its_lease(subscriber, send, history, ran, events, monkeypatch):
    exchange, is_cut_off = history.exchange, threading.Event()

    def fail_for_first(commands):
        if is_cut_off.is_set() and commands[0].source == SOURCE and commands[0].token == tokens[0]:
            raise HistoryUnavailableError("no route")
        tokens.append(commands[0].token)
        return exchange(commands)

    tokens, others = [], []
    monkeypatch.setattr(history, "exchange", fail_for_first)
    with subscriber(lease=0.5):
        is_cut_off.set()
        with subscriber(handler=others.append):
            wait_until(lambda: len(texts(events, "stream_active")) == 2)
            is_cut_off.clear()
            wait_until(lambda: any("taken over" in text for text in texts(events, "stream_standby")))
            send("ab")
            wait_until(lambda: "b" in ran)
        send("c")
        wait_until(lambda: "c" in ran)
    assert ("".join(ran), others) == ("abc", ["a", "b"])
    assert any("no route" in text for text in texts(events, "stream_position_unsaved"))


def test_position_advances_between_transactions_on_sqlite(url, stream, send, tmp_path):
    send(map(str, range(40)))
    positions = []
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        worker = Worker(url, history=history)

        @worker.trigger(f"{stream}?offset=first", subscription="billing")
        def book(body: bytes, transaction: HistoryTransaction) -> None:
            time.sleep(0.02)  # holds the write lock
            query = "SELECT reason FROM jmsclient_entries WHERE source = ?"
            positions.append(transaction.connection.execute(query, (SOURCE,)).fetchone())

        with worker:
            wait_until(lambda: len(positions) == 40)
    assert len(set(positions)) > 5


def test_retried_dead_letter_runs_in_its_own_subscription_only(url, stream, subscriber, send, history, ran):
    failures, errors = [ValueError("not now")], f"{stream}.errors"

    def fail_once(body):
        if failures:
            raise failures.pop()

    with subscriber(handler=fail_once, error_destination=errors), connect(url) as connection:
        send("ab")
        wait_until(lambda: ran == ["b"])
        with DeadLetterQueue(connection, Queue(errors)) as letters:
            retry = DeadLetterRetry(letters=letters, to_trigger=lambda message: park_for_trigger(history, message, "tester"))
            results = list(retry.run(wait_until(lambda: letters.find(lambda _: True, None))))
        assert [(result.target, result.problem) for result in results] == [(None, None)]
        wait_until(lambda: ran == ["b", "a"])
        send("c")
        reader = connection.create_session().create_consumer(f"{stream}?offset=first")
        assert [reader.receive(TIMEOUT).body for _ in range(3)] == [b"a", b"b", b"c"]


@pytest.mark.rule("OP-5")
def test_spare_process_leaves_a_stream_without_an_offset_to_the_first(url, stream, events):
    first, spare, runs = Worker(url, history=None), Worker(url, history=None), Counter()
    for role, worker in (("first", first), ("spare", spare)):
        worker.trigger(stream, name="book")(partial(lambda role: runs.update([role]), role))
    config_of(spare).spare_triggers = ["book"]
    with spare, first:
        trigger = spare.triggers["book"]
        for change in (trigger.suspend, trigger.resume, trigger.disable, trigger.enable):
            change()
        with connect(url) as connection:
            for _ in range(20):
                connection.send(stream, "x")
        wait_until(lambda: runs["first"] == 20)
        assert trigger.running
    assert runs == {"first": 20}
    assert any(event.name == "not_spread" for event in events)


@pytest.mark.rule("TR-33")
def test_second_service_on_a_stream_without_an_offset_is_refused(url, stream, tmp_path):
    def service(name, source):
        worker = Worker(url, name=name, history=history)
        worker.trigger(source, name="book")(lambda: None)
        return worker

    with open_history(f"sqlite:{tmp_path / 'history.db'}") as history:
        for first, second in ((stream, stream), (stream, f"{stream}?offset=next"), (f"{stream}?offset=next", stream)):
            with service("billing", first), service("billing", first), pytest.raises(ConfigurationError, match="also consumes"):
                service("shipping", second).start()
        with service("billing", f"{stream}.queue"), service("shipping", f"{stream}.queue") as shipping:
            assert shipping.running


def edit_position(history, stream, **fields):
    """Change the stored position. A value of None removes its field."""
    lease = PositionLease(history, "billing", Queue(stream).address, owner="test", seconds=TIMEOUT)
    position = json.loads(lease.acquire()) | fields
    lease.release(json.dumps({name: value for name, value in position.items() if fields.get(name, "") is not None}))


@pytest.mark.slow
@pytest.mark.rule("TR-30", "TR-58")
@pytest.mark.parametrize(("subscription", "downtime"), [("billing", 0), ("billing", 86400), ("", 0)])
def test_message_that_kills_its_process_reaches_the_delivery_limit(url, stream, tmp_path, subscription, downtime):
    def run():
        command = [sys.executable, "-c", DYING_PROGRAM, url, f"{stream}?offset=first", subscription, tmp_path / "shop.db"]
        return subprocess.run(command, capture_output=True, timeout=4 * TIMEOUT, check=True).stdout

    with connect(url) as connection:
        connection.create_session().create_producer(stream).send_many([b"a", b"b", b"c"])
    assert run() == b"ab"
    database = sqlite3.connect(tmp_path / "shop.db", isolation_level=None)
    database.execute("UPDATE jmsclient_entries SET expires_at = expires_at - ?", (downtime,))
    database.close()
    assert run() == b"c"


def stored_position(history, stream):
    return json.loads(history.lookup("billing", Queue(stream).address, source=SOURCE).reason)


@pytest.mark.parametrize(("history_ttl", "reserves"), [(3600, True), (3599, False)])
def test_busy_subscription_starts_only_counted_or_reserved_messages(
    subscriber, send, stream, history, ran, monkeypatch, history_ttl, reserves
):
    monkeypatch.setattr(stream_subscription, "BUSY_STREAK", 2)
    monkeypatch.setattr(stream_subscription, "RESERVED_MESSAGES", 4)
    monkeypatch.setattr(stream_subscription, "RETRY_INTERVAL", TIMEOUT)
    positions = []
    send("abcdefghijkl")
    with subscriber(handler=lambda body: positions.append(stored_position(history, stream)), history_ttl=history_ttl):
        wait_until(lambda: "l" in ran)
    counted = {offset for offset, each in enumerate(positions) if [offset, offset, 1] in each["deliveries"]}
    reserved = {offset for offset, each in enumerate(positions) if each["reserved"] and offset in range(*each["reserved"][:2])}
    assert counted | reserved == set(range(12))
    assert bool(reserved) is reserves
    assert stored_position(history, stream)["reserved"] is None


@pytest.mark.rule("TR-30")
@pytest.mark.parametrize(("seconds_left", "expected"), [(3600, "abcd"), (-1, "ad")])
def test_reserved_messages_are_in_doubt_once_the_history_may_have_forgotten_them(
    subscriber, send, stream, history, ran, seconds_left, expected
):
    send("a")
    with subscriber():
        wait_until(lambda: "a" in ran)
    send("bcd")
    edit_position(history, stream, reserved=[1, 3, time.time() + seconds_left])
    with subscriber():
        wait_until(lambda: "d" in ran)
    assert "".join(ran) == expected
    assert len(list(history.in_doubt())) == 4 - len(expected)


@pytest.mark.parametrize("subscription", [None, "billing"])
@pytest.mark.parametrize("policy", ["redeliver", "park"])
def test_endless_redelivery_is_reported_at_startup(subscriber, events, subscription, policy):
    with subscriber(subscription=subscription, in_doubt=policy):
        assert len(texts(events, "endless_redelivery")) == (policy == "redeliver")


@pytest.mark.rule("TR-30")
@pytest.mark.parametrize("answer", [None, Status.NEW, Status.DUPLICATE])
def test_started_message_whose_entry_has_expired_is_in_doubt(subscriber, send, stream, history, ran, answer):
    with subscriber():
        pass
    send("ab")
    edit_position(history, stream, unfinished=[[0, 0]], deliveries=[[0, 0, 1]])
    with subscriber(resolver=answer and (lambda request: answer)):
        wait_until(lambda: "b" in ran)
    assert ran == (["a", "b"] if answer is Status.NEW else ["b"])
    assert [parked.reason for parked in history.in_doubt()] == ([] if answer else ["history_lost"])


@pytest.mark.parametrize(("bodies", "stored_by_earlier_release"), [("x", False), ("xyz", False), ("vwxyz", False), ("vwxyz", True)])
def test_recreated_stream_is_read_from_its_beginning(
    url, stream, subscriber, send, history, ran, events, monkeypatch, bodies, stored_by_earlier_release
):
    with subscriber("next"):
        send("abc")
        wait_until(lambda: "c" in ran)
    if stored_by_earlier_release:
        edit_position(history, stream, last_checksum=None, checksums=None, deliveries=None)
    with channel_to(url) as channel:
        channel.queue_delete(stream)
        channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream"})
    send(bodies)
    monkeypatch.setattr(stream_receiver, "_RESUME_TIMEOUT", 0.1)
    with subscriber("next"):
        wait_until(lambda: bodies[-1] in ran)
    assert "".join(ran) == "abc" + bodies
    assert ["created again" in text for text in texts(events, "stream_position")] == [True]


def test_position_of_an_earlier_release_resumes(subscriber, send, stream, history, ran, events):
    for bodies in ("ab", "cd"):
        send(bodies)
        with subscriber():
            wait_until(lambda last=bodies[-1]: last in ran)
        edit_position(history, stream, last_checksum=None, checksums=None, deliveries=None)
    assert "".join(ran) == "abcd"
    assert not texts(events, "stream_position")


@pytest.mark.parametrize("has_lost_data", [False, True])
def test_missing_position_is_reported_after_a_loss(subscriber, send, history, ran, events, monkeypatch, has_lost_data):
    exchange = history.exchange
    monkeypatch.setattr(
        history, "exchange", lambda commands: [replace(each, cautious=has_lost_data) for each in exchange(commands)]
    )
    send("a")
    for body in "bc":
        with subscriber("next"):
            send(body)
            wait_until(lambda body=body: body in ran)
    assert ran == ["b", "c"]
    assert ["starts at offset next" in text for text in texts(events, "stream_position_lost")] == [True] * has_lost_data


def test_start_of_a_segment_is_no_gap(url, stream, subscriber, send, ran, events):
    with channel_to(url) as channel:
        channel.queue_delete(stream)
        channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 1000})
    with subscriber():
        send(f"{number:500}" for number in range(10))
        wait_until(lambda: len(ran) == 10)
    assert not texts(events, "stream_position")


def test_gap_left_by_retention_is_reported(url, stream, subscriber, send, ran, events):
    with channel_to(url) as channel:
        channel.queue_delete(stream)
        limits = {"x-queue-type": "stream", "x-max-length-bytes": 2000, "x-stream-max-segment-size-bytes": 1000}
        channel.queue_declare(stream, durable=True, arguments=limits)
    with subscriber():
        send("a")
        wait_until(lambda: ran)
    send(f"{number:500}" for number in range(1, 41))

    def oldest():
        with connect(url) as connection:
            return connection.create_session().create_consumer(f"{stream}?offset=first").receive(TIMEOUT).body

    wait_until(lambda: oldest() != b"a")
    events.clear()
    with subscriber():
        wait_until(lambda: ran[-1].strip() == "40")
    missed = re.search(r"missing up to (\d+) messages; retention", texts(events, "stream_position")[0])
    assert int(missed[1]) >= int(ran[1]) - 1 > 0


@pytest.mark.slow
def test_processes_run_each_message_once_despite_kills(request, tmp_path):
    broker = request.getfixturevalue("rabbitmq42") if KILLS > 2 else None
    url = broker.url if broker else request.getfixturevalue("url")
    stream, log, bodies = "s" + secrets.token_hex(4), tmp_path / "ran", [b"%d" % number for number in range(100 * KILLS + 200)]
    history_url = os.environ.get("JMSCLIENT_TEST_STREAM_HISTORY", f"sqlite:{tmp_path}/history.db")
    log.touch()
    with channel_to(url) as channel, connect(url) as connection:
        channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream"})
        connection.create_session().create_producer(stream).send_many(bodies[::2])
        for body in bodies[1::2]:  # without ids
            channel.basic_publish("", stream, body)
    processes = {}

    def start():
        process = subprocess.Popen([sys.executable, "-c", PROGRAM, url, history_url, stream, log])
        processes[process.pid] = process

    def kill(pid):
        processes[pid].kill()
        processes.pop(pid).wait()

    def runs():
        return [line.split() for line in log.read_bytes().split(b"\n")[:-1]]

    def parked():
        return [envelope.decode(message.envelope).body() for message in history.in_doubt(stream)]

    with open_history(history_url) as history:
        try:
            start()
            for number in range(KILLS):
                start()
                wait_until(lambda: sum(int(pid) in processes for _, pid in runs()) >= 30, timeout=4 * TIMEOUT)
                if broker and number == KILLS // 2:
                    broker.kill()
                    broker.start()
                kill(int(runs()[-1][1]))
            wait_until(lambda: {body for body, _ in runs()} | set(parked()) == set(bodies), timeout=4 * TIMEOUT)
        finally:
            for pid in list(processes):
                kill(pid)
        assert max(Counter(body for body, _ in runs()).values()) == 1
        assert len(parked()) <= 4 * KILLS
