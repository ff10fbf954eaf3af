"""A worker on a Java client, against Spring's DefaultMessageListenerContainer on the same client.

Each run starts a new worker with 16 handlers on a queue full of persistent JSON orders, usually of 300 bytes. A proxy delays the
broker's responses, and both sides detect duplicates in Redis. Spring commits a handler's message together with the one that it
received. Its client's prefetch is off, as on IBM MQ, unless the line says "with prefetch". Classic confirms each send, as IBM MQ
does. The lines about read ahead use non-persistent orders and empty handlers. Run as a program, this file is
our worker. Needs Linux.
"""

from __future__ import annotations

import asyncio
import atexit
import json
import mmap
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from functools import cache, partial
from pathlib import Path
from urllib.parse import quote

from artemis_setup import BenchArtemis, new_queue
from bench_frameworks import order, program, wait
from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_trigger import flushed, redis_port

import jmsclient
from jmsclient.history import open_history
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, ClassicOpenWire, fetch
from tests.support.brokers.launching import NotAvailable, compiled

JAVA = Path(__file__).parents[1] / "support" / "brokers" / "java"
CONCURRENCY, WARM_UP, WINDOW = 16, 5.0, 2.0
_PLAIN_TARGETS = {(5, "wait"): 1.1, (5, "send"): 0.8, (1, "wait"): 0.9, (1, "send"): 0.7}
TARGETS = {
    "plain": _PLAIN_TARGETS,
    "async": _PLAIN_TARGETS,
    "transacted": {(5, "wait"): 0.9, (5, "send"): 0.75, (1, "wait"): 0.75, (1, "send"): 0.4},
    "200 groups,": {(5, "wait"): 1.1, (1, "wait"): 0.85},
    "30 kB orders,": {(1, "wait"): 0.85},
    "16 sessions,": {(5, "wait"): None, (5, "send"): None},
}
"""The ratio to reach for each kind of trigger, by the delay in milliseconds and the handler."""
SETTINGS = {
    "transacted": {"transacted": True},
    "200 groups,": {"order_by": True},
    "16 sessions,": {"prefetch": CONCURRENCY},
    "outbox": {"outbox": True},
    "AMQP outbox": {"outbox": True},
    "keyed": {"order_by": "body.customer"},
    "AMQP elected": {"order_by": "body.customer"},
    "AMQP unelected": {"order_by": "body.customer", "ordered": False},
    "batch": {"batch": 10},
    "64": {"concurrency": 64},
}
READ_AHEAD_CASES = {"": 1.5, ", 1 in 50 persistent": 1.2, ", consumerWindowSize=0": 0.9, ", Redis 1 ms away": None, ", AMQP": None}
"""The gain to reach, by the end of the kind's name."""
SETTINGS |= {f"read ahead{case}": {"non_persistent": "read_ahead"} for case in READ_AHEAD_CASES}
WORK = {f"{milliseconds} ms of work,": milliseconds / 1000 for milliseconds in (8, 14, 20, 30)}
"""The seconds for which a handler works before it sends, by the kind."""
_resources = ExitStack()
atexit.register(_resources.close)


@cache
def broker() -> BenchArtemis:
    """Start a broker that is not pinned to a core, and that writes its journal without waiting for the disk."""
    if sys.platform != "linux":
        raise BenchmarkSkipped("needs Linux")
    server = BenchArtemis(Path(_resources.enter_context(tempfile.TemporaryDirectory())), persistent=True)
    try:
        server.prepare()
    except NotAvailable as reason:
        raise BenchmarkSkipped(f"Artemis cannot be started here: {reason}") from reason
    server.edit_settings({"<journal-datasync>true<": "<journal-datasync>false<"})
    _resources.callback(server.kill)
    server.start()
    return server


class BenchClassic(ClassicOpenWire):
    """A Classic with the default JIT compilers."""

    def environment(self) -> dict[str, str]:
        return {**super().environment(), "BROKER_SCHEME": "auto", "BROKER_OPTIONS": "?transport.transformer=jms"}

    def command(self) -> list[str]:
        java, *arguments = super().command()
        return [java, "-Xmx2G", *(word for word in arguments if not word.startswith(("-Xm", "-XX:")))]

    @property
    def url(self) -> str:
        return f"amqp://{self.user}:{self.password}@127.0.0.1:{self.port}"


@cache
def classic() -> BenchClassic:
    """Start a broker whose journal is in memory, so that it does not wait for the disk."""
    if sys.platform != "linux":
        raise BenchmarkSkipped("needs Linux")
    server = BenchClassic(Path(_resources.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))))
    server.user = server.password = "bench"
    try:
        server.prepare()
    except NotAvailable as reason:
        raise BenchmarkSkipped(f"ActiveMQ Classic cannot be started here: {reason}") from reason
    _resources.callback(server.kill)
    server.start()
    return server


@cache
def delayed_port(milliseconds: int, port: int) -> int:
    proxy = _resources.enter_context(program("delaying_proxy.py", milliseconds, port, stdout=subprocess.PIPE))
    return int(proxy.stdout.readline())


def url_of(contender: str, kind: str, port: int) -> str:
    address = f"127.0.0.1:{port}"
    if kind == "Classic" and contender == "spring":
        return f"tcp://{address}?jms.prefetchPolicy.all=0&jms.alwaysSyncSend=true&jms.userName=bench&jms.password=bench&jms.watchTopicAdvisories=false"
    if kind == "Classic":
        return f"openwire://bench:bench@{address}?set.alwaysSyncSend=true&classpath={quote(classic().classpath)}"
    if contender.startswith("spring"):
        return f"tcp://{address}" + ("?consumerWindowSize=0" if contender == "spring" else "")
    window = "&set.consumerWindowSize=0" if "consumerWindowSize=0" in kind else ""
    return f"amqp://{address}" if "AMQP" in kind else f"artemis://{address}?classpath={fetch(ARTEMIS_CLIENT)}{window}"


def start_worker(
    stack: ExitStack, contender: str, kind: str, port: int, queue: str, handler: str, tally: Path, log
) -> subprocess.Popen:
    redis = delayed_port(1, redis_port()) if "Redis 1 ms" in kind else redis_port()
    try:
        arguments = [str(value) for value in (url_of(contender, kind, port), redis, queue, handler, CONCURRENCY, tally)]
        if contender.startswith("spring"):
            classpath = compiled(JAVA / "pom-spring.xml", JAVA / "SpringWorker.java", "spring-worker")
            command = ["java", f"-DdupsOk={'DUPS_OK' in contender}", "-cp", classpath, "SpringWorker", *arguments]
        else:
            command = [sys.executable, __file__, kind, *arguments]
    except NotAvailable as reason:
        raise BenchmarkSkipped(str(reason)) from reason
    process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
    stack.callback(process.kill)
    return process


def discard(connection: jmsclient.Connection, queue: str) -> None:
    with suppress(jmsclient.JmsClientError):  # a run that failed may not have created the queue
        connection.administration.pause_consumption(queue)
        connection.administration.drain(queue)


def consume(connection: jmsclient.Connection, queue: str) -> None:
    with connection.create_session(jmsclient.AcknowledgeMode.DUPS_OK) as session, session.create_consumer(queue) as consumer:
        while consumer.receive(0.5):
            pass


def orders(kind: str, size: Size) -> list[jmsclient.Message]:
    is_large, messages = kind == "30 kB orders,", []
    count = max(2000, size.messages // (5 if is_large or kind == "Classic" else 2))
    for number in range(max(20_000, 4 * count) if "read ahead" in kind else count):
        body = order(number) | ({"note": "x" * 29_750} if is_large else {})
        group = {"JMSXGroupID": f"customer-{number % 200}"} if kind == "200 groups," else {}
        messages.append(jmsclient.Message(json.dumps(body), properties={"uuid": str(number), **group}))
    return messages


def fill(session: jmsclient.Session, queue: str, kind: str, messages: list[jmsclient.Message]) -> None:
    producer = session.create_producer(queue, persistent="read ahead" not in kind)
    if "1 in 50" not in kind:
        producer.send_many(messages)
        return
    persistent = session.create_producer(queue)
    for start in range(0, len(messages), 50):
        persistent.send(messages[start])
        producer.send_many(messages[start + 1 : start + 50])


def rate(contender: str, kind: str, milliseconds: int, handler: str, size: Size) -> float:
    """Measure one new worker after a warm-up, and stop before its queue runs empty."""
    server = classic() if kind == "Classic" else broker()
    port, queue, texts = delayed_port(milliseconds, server.port), new_queue(), orders(kind, size)
    count = len(texts)
    flushed()
    with open_history(f"redis://127.0.0.1:{redis_port()}") as history:
        history.trust()
    with ExitStack() as stack:
        connection = stack.enter_context(jmsclient.connect(server.url))
        for name in (queue, f"{queue}.output") if handler == "send" else (queue,):
            stack.callback(consume if kind == "Classic" else discard, connection, name)
        fill(connection.create_session(), queue, kind, texts)
        tally, log = (Path(stack.enter_context(tempfile.NamedTemporaryFile()).name) for _ in range(2))
        tally.write_bytes(bytes(count))
        worker = start_worker(stack, contender, kind, port, queue, handler, tally, stack.enter_context(log.open("wb")))

        def handled() -> int:
            return tally.read_bytes().count(1)

        wait(lambda: handled() or worker.poll() is not None, 60)
        wait(lambda: handled() > 0.5 * count, WARM_UP)
        before, started = handled(), time.monotonic()
        wait(lambda: handled() > 0.95 * count, WINDOW)
        done, seconds = handled() - before, time.monotonic() - started
        if not done:
            raise BenchmarkSkipped(f"{contender} made no progress after {before} of {count} messages: {log.read_text()[-1000:]}")
        return done / seconds


RATIOS = tuple(
    Ratio(
        name=f"Artemis {delay} ms away, Java client: {kind} handlers {'wait 5 ms' if handler == 'wait' else 'send'}, to Spring JMS",
        ours=partial(rate, kind, kind, delay, handler),
        theirs=partial(rate, "spring", kind, delay, handler),
        target=target,
        pairs=3,
    )
    for kind, targets in TARGETS.items()
    for (delay, handler), target in targets.items()
)
RATIOS += tuple(
    Ratio(
        name=f"Artemis 5 ms away: {kind} handlers {'wait 5 ms' if handler == 'wait' else 'send'}, to Spring JMS with prefetch",
        ours=partial(rate, kind, kind, 5, handler),
        theirs=partial(rate, "spring with prefetch", kind, 5, handler),
        pairs=3,
    )
    for kind, handler in (
        *((kind, "wait") for kind in ("plain", "AMQP")),
        *((kind, "send") for kind in ("plain", "64", "outbox", "AMQP", "AMQP outbox")),
    )
)
RATIOS += tuple(
    Ratio(
        name=f"Artemis 5 ms away, Java client: {kind} handlers send, to plain ones",
        ours=partial(rate, kind, kind, 5, "send"),
        theirs=partial(rate, "plain", "plain", 5, "send"),
        pairs=3,
    )
    for kind in (*WORK, "keyed", "batch")
)
RATIOS += tuple(
    Ratio(
        name=f"Classic {delay} ms away, Java client: handlers send, and each send is confirmed, to Spring JMS",
        ours=partial(rate, "plain", "Classic", delay, "send"),
        theirs=partial(rate, "spring", "Classic", delay, "send"),
        target=target,
        pairs=3,
    )
    for delay, target in ((5, 0.8), (1, None))
)
RATIOS += tuple(
    Ratio(
        name=f"Artemis 5 ms away{'' if 'AMQP' in case else ', Java client'}: read ahead with a Redis history{case}, to {peer}",
        ours=partial(rate, "read ahead", f"read ahead{case}", 5, "nothing"),
        theirs=partial(rate, contender, f"no read ahead{case}", 5, "nothing"),
        target=target,
        pairs=3,
    )
    for case, target, peer, contender in (
        *((case, target, "no read ahead", "plain") for case, target in READ_AHEAD_CASES.items()),
        ("", None, "Spring JMS with prefetch and DUPS_OK_ACKNOWLEDGE", "spring with prefetch and DUPS_OK"),
    )
)
RATIOS += (
    Ratio(
        name="Artemis 1 ms away: order_by as the active replica, to ordered=False",
        ours=partial(rate, "elected", "AMQP elected", 1, "nothing"),
        theirs=partial(rate, "unelected", "AMQP unelected", 1, "nothing"),
        target=0.95,
        pairs=3,
    ),
)


def work(kind: str, url: str, redis: str, queue: str, handler: str, concurrency: str, file: str) -> None:
    worker = jmsclient.Worker(url, history=f"redis://127.0.0.1:{redis}")
    tally, seconds = mmap.mmap(os.open(file, os.O_RDWR), 0), 0.005 if handler == "wait" else WORK.get(kind)

    def finish(order: dict, delivery: jmsclient.Delivery) -> None:
        if handler == "send":
            delivery.send(f"{queue}.output", order)
        tally[order["id"]] = 1

    def book(order: dict, delivery: jmsclient.Delivery) -> None:
        if seconds:
            time.sleep(seconds)
        finish(order, delivery)

    async def book_async(order: dict, delivery: jmsclient.Delivery) -> None:
        if seconds:
            await asyncio.sleep(seconds)
        finish(order, delivery)

    def book_batch(deliveries: list[jmsclient.Delivery]) -> None:
        for delivery in deliveries:
            finish(json.loads(delivery.message.body), delivery)

    source = f"{queue}?readAheadAllowed=YES" if kind.startswith("read ahead") else queue
    function = {"async": book_async, "batch": book_batch}.get(kind, book)
    worker.trigger(source, **{"concurrency": int(concurrency), **SETTINGS.get(kind, {})})(function)
    worker.run()


if __name__ == "__main__":
    work(*sys.argv[1:])
