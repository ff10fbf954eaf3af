"""A STOMP service moves to jmsclient on ActiveMQ Classic with its shipped settings."""

import json
import secrets
import threading
from contextlib import closing

import pytest

from jmsclient import ConfigurationError, Delivery, Message, Queue, Topic, Worker, connect
from tests.support.brokers.other_clients import StompProgram
from tests.support.cli import environment
from tests.support.fork_server import run_python
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]
VIRTUAL_TOPIC = "JMS_jmsclient_virtual_topic"
DELAYS = """
import asyncio, sys
from jmsclient import AcknowledgeMode, Delivery, UnsupportedFeatureError, Worker, aio, connect
url, queue = sys.argv[1:]

async def send_from_a_task():
    async with await aio.connect(url) as connection:
        await connection.send(queue, "early", delivery_delay=3600)

def send_from_a_handler():
    worker = Worker(url, history=None)

    @worker.trigger(f"{queue}.in", error_destination=f"{queue}.failed")
    def remind(order: str, delivery: Delivery):
        delivery.send(queue, "early", delivery_delay=3600)

    with worker:
        connection.send(f"{queue}.in", "tea")
        letter = connection.create_session().create_consumer(f"{queue}.failed").receive(60)
    raise UnsupportedFeatureError(letter.properties["JMS_jmsclient_error_text"])

def send_many(mode, count):
    connection.create_session(mode).create_producer(queue, delivery_delay=3600).send_many(["early"] * count)

with connect(url, request_timeout=90) as connection:
    for send in (
        lambda: connection.send(queue, "early", delivery_delay=3600),
        lambda: send_many(AcknowledgeMode.AUTO, 3000),
        lambda: send_many(AcknowledgeMode.TRANSACTED, 2),
        lambda: asyncio.run(send_from_a_task()),
        send_from_a_handler,
    ):
        try:
            send()
        except UnsupportedFeatureError as error:
            print("refused" if "schedulerSupport" in str(error) else error)
    connection.send(queue, "now")
    print(connection.create_session().create_consumer(queue).receive(60).text)
"""


@pytest.fixture
def name():
    return f"n{secrets.token_hex(4)}"


@pytest.fixture
def stomp(shipped_classic):
    with closing(StompProgram(shipped_classic)) as program:
        yield program


@pytest.fixture(params=["url", "java_url"])
def url(request, shipped_classic):
    return getattr(shipped_classic, request.param)


def test_feed_without_a_subscription_is_refused(shipped_classic, name):
    worker = Worker(shipped_classic.url, name=name, history=None)
    worker.trigger(Topic(name), subscription=None)(lambda: None)
    with pytest.raises(ConfigurationError, match=r"1,000 .* subscription=.* openwire://.* read ahead"):
        worker.start()


def test_subscription_keeps_a_burst(shipped_classic, stomp, name):
    worker, handled, has_ended = Worker(shipped_classic.url, name=name, history=None), set(), threading.Event()

    @worker.trigger(Topic(name), subscription="feed")
    def record(transfer: dict):
        has_ended.wait(TIMEOUT)
        handled.add(transfer["id"])

    with worker:
        for number in range(1200):
            stomp.send(f"/topic/{name}", {"id": number})
        stomp.subscribe(f"/queue/{name}")  # the broker confirms this after it has stored the burst
        has_ended.set()
        wait_until(lambda: len(handled) == 1200, 4 * TIMEOUT)


def test_delay_is_refused_on_every_way_to_send(url, name, tmp_path):
    assert run_program(tmp_path, DELAYS, url, name) == [*["refused"] * 5, "now"]


def test_delayed_retry_leaves_the_dead_letter(shipped_classic, name, jmsclient):
    with connect(shipped_classic.url) as connection:
        message_id = connection.send(f"{name}.failed", "tea")
        retry = ("dead-letters", "retry", message_id, "--queue", f"{name}.failed", "--to", name, "--yes")
        result = jmsclient(*retry, "--delay", "3600", "--url", shipped_classic.url)
        assert (result.returncode, "schedulerSupport" in result.stdout + result.stderr) == (1, True), result.stderr
        assert connection.create_session().create_consumer(f"{name}.failed").receive(TIMEOUT).text == "tea"


def test_retry_and_outbox_need_no_scheduler(url, tmp_path):
    program = """
import sys, time
from jmsclient import Delivery, Retry, TransientError, Worker, connect, events
events.subscribe(lambda event: event.name == "delay_unconfirmed" and print(event.name))
worker, runs, queue = Worker(sys.argv[1], history="sqlite:history.db"), [], f"q{time.time_ns()}"

@worker.trigger(queue, outbox=True, retry=Retry(times=1, first=0.1))
def remind(order: str, delivery: Delivery):
    runs.append(time.monotonic())
    if len(runs) == 1:
        raise TransientError("once")
    delivery.send(f"{queue}.out", order, delivery_delay=1)

with worker, connect(sys.argv[1]) as connection:
    connection.send(queue, "tea")
    print(connection.create_session().create_consumer(f"{queue}.out").receive(30).text, time.monotonic() - runs[1] > 0.9)
"""
    assert run_program(tmp_path, program, url) == ["tea True"]


def test_queue_has_one_name_and_its_dead_letter_returns_there(shipped_classic, stomp, name, jmsclient):
    worker, seen = Worker(shipped_classic.url, history=None), []

    @worker.trigger(f"{name},{name}.other", error_destination=f"{name}.failed")
    def route(message: Message, delivery: Delivery):
        seen.append((message.destination, message.reply_to))
        if len(seen) == 1:
            raise ValueError("the first run fails")
        delivery.reply("done")

    with worker, connect(shipped_classic.url) as connection:
        stomp.send(f"/queue/{name}", {}, reply_to=f"/queue/{name}.replies")
        wait_until(lambda: list(connection.create_session().create_browser(f"{name}.failed")))
        result = jmsclient("dead-letters", "retry", "--all", "--queue", f"{name}.failed", "--url", shipped_classic.url)
        assert result.returncode == 0, result.stderr
        assert connection.create_session().create_consumer(f"{name}.replies").receive(TIMEOUT).text == "done"
    assert seen == [(Queue(name), Queue(f"{name}.replies"))] * 2


def test_wildcard_shows_the_virtual_topic_also_after_a_requeue(shipped_classic, stomp, name, jmsclient):
    program = f"""
import sys, threading
from jmsclient import Delivery, Message, Worker
worker, runs = Worker(sys.argv[1], history="sqlite:history.db"), []

@worker.trigger("Consumer.{name}.VirtualTopic.>", error_destination="{name}.failed")
def archive(message: Message, delivery: Delivery):
    runs.append(message)
    if len(runs) == 1:
        raise ValueError("the first run fails")
    delivery.send("{name}.out", dict(queue=message.destination.name, topic=message.properties["{VIRTUAL_TOPIC}"]))

with worker:
    print("started", flush=True)
    threading.Event().wait()
"""
    url, queue = shipped_classic.java_url, f"Consumer.{name}.VirtualTopic.>"
    stomp.subscribe(f"/queue/{name}.out")
    jmsclient.run_script("archive", program.replace("sys.argv[1]", repr(url))).wait_for("started")
    for topic in ("VirtualTopic.build.tag", "VirtualTopic.build.failed"):
        stomp.send(f"/topic/{topic}", {})
    assert json.loads(stomp.receive()) == {"queue": queue, "topic": "VirtualTopic.build.failed"}
    result = jmsclient("dead-letters", "retry", "--all", "--queue", f"{name}.failed", "--url", url)
    assert result.returncode == 0, result.stderr
    assert json.loads(stomp.receive()) == {"queue": queue, "topic": "VirtualTopic.build.tag"}


def run_program(folder, program, *arguments):
    """Run a program in a process of its own, which has neither started Java nor warned yet, and return the lines that it prints."""
    done = run_python("-c", program, *arguments, folder=folder, environment=environment())
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()
