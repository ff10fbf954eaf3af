"""A worker on a Java client, against Spring's DefaultMessageListenerContainer on the same client.

Both workers of a row stay alive, and warm up until Java's compiler is nearly idle. They then take turns to drain a queue of
persistent JSON orders, usually of 300 bytes, with 16 handlers. A proxy delays the broker's responses, and both sides detect
duplicates in Redis. Spring commits a handler's message together with the one that it received. Its client's prefetch is off, as on
IBM MQ, unless the line says "with prefetch". Classic confirms each send, as IBM MQ does. The lines about read ahead use
non-persistent orders and empty handlers. Run as a program, this file is our worker. Needs Linux.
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
from contextlib import ExitStack, closing, suppress
from functools import cache, partial
from itertools import cycle
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import redis
from artemis_setup import BenchArtemis, new_queue
from bench_against import CommitError, extract_library
from bench_frameworks import order, program, wait
from bench_pairs import QUICK, BenchmarkSkipped, Ratio, Size
from bench_trigger import redis_port

import jmsclient
from jmsclient.history import open_history
from tests.support.brokers.jms_providers import ARTEMIS_CLIENT, ClassicOpenWire, fetch
from tests.support.brokers.launching import NotAvailable, compiled

JAVA = Path(__file__).parents[1] / "support" / "brokers" / "java"
CONCURRENCY = 16
RELEASE, RELEASE_COMMIT = "0.18.0", "8677fca9"
ROUND_SECONDS = 3.0
"""The time for which a round's orders are meant to last."""
MIN_WARM_UP, MAX_WARM_UP, WARM_COMPILER_SHARE = 10.0, 60.0, 0.1
"""A worker is warm after the first seconds of work if Java's compiler takes at most that share of its processor time."""
ORDERS_PER_WORKER = 10_000_000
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
SETTINGS["read ahead, batch=100"] = {"non_persistent": "read_ahead", "batch": 100}
WORK = {f"{milliseconds} ms of work,": milliseconds / 1000 for milliseconds in (8, 14, 20, 30)}
"""The seconds for which a handler works before it sends, by the kind."""
_workers: dict[tuple[object, ...], BenchWorker] = {}
"""The two workers that were used last, the latest at the end."""
_worker_numbers = cycle(range(1, 16))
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
    if "batch=100" in kind:
        window += f"&sessions={100 * CONCURRENCY}"  # the worker would otherwise lower the batch
    return f"amqp://{address}" if "AMQP" in kind else f"artemis://{address}?classpath={fetch(ARTEMIS_CLIENT)}{window}"


@cache
def release_path(commit: str) -> str:
    """Return the PYTHONPATH for a worker of an earlier release."""
    folder = Path(_resources.enter_context(tempfile.TemporaryDirectory()))
    try:
        extract_library(commit, folder)
    except CommitError as error:
        raise BenchmarkSkipped(str(error)) from error
    return os.pathsep.join(map(str, (folder, folder / "backends", Path(__file__).parents[2])))


def start_worker(
    stack: ExitStack, contender: str, kind: str, port: int, database: int, rest: list[object], log
) -> subprocess.Popen:
    """Start a worker's process. `rest` has its queue, handler, concurrency and tally file."""
    history_port = delayed_port(1, redis_port()) if "Redis 1 ms" in kind else redis_port()
    try:
        if contender.startswith("spring"):
            classpath = compiled(JAVA / "pom-spring.xml", JAVA / "SpringWorker.java", "spring-worker")
            command = ["java", f"-DdupsOk={'DUPS_OK' in contender}", "-cp", classpath, "SpringWorker"]
            command += url_of(contender, kind, port), history_port
        else:
            command = [sys.executable, __file__, kind, url_of(contender, kind, port), f"{history_port}/{database}"]
    except NotAvailable as reason:
        raise BenchmarkSkipped(str(reason)) from reason
    environment = os.environ | ({"PYTHONPATH": release_path(RELEASE_COMMIT)} if contender == RELEASE else {})
    process = stack.enter_context(subprocess.Popen([*map(str, command + rest)], stdout=log, stderr=log, env=environment))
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


def orders(kind: str, numbers: range) -> list[jmsclient.Message]:
    is_large, messages = kind == "30 kB orders,", []
    for number in numbers:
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


def processor_seconds(folder: Path) -> float:
    """Return the processor time of a process or thread, given its folder in /proc."""
    user, system = (folder / "stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


class Round(NamedTuple):
    """The figures of one round. `microseconds` is the worker's processor time per message, without Java's compiler."""

    rate: float
    microseconds: float
    compiler_share: float


class BenchWorker:
    """A worker's process, with a queue, a Redis database and a range of order numbers of its own."""

    def __init__(self, contender: str, kind: str, milliseconds: int, handler: str) -> None:
        server, number = classic() if kind == "Classic" else broker(), next(_worker_numbers)
        self._contender, self._kind, self._sends, self._queue = contender, kind, handler == "send", new_queue()
        self._next_order, self._rate = number * ORDERS_PER_WORKER, 700.0
        self._empty = consume if kind == "Classic" else discard
        with ExitStack() as stack:
            store = stack.enter_context(redis.Redis(port=redis_port(), db=0 if contender.startswith("spring") else number))
            store.flushdb()
            stack.callback(store.flushdb)
            with open_history(f"redis://127.0.0.1:{redis_port()}/{number}") as history:
                history.trust()
            self._connection = stack.enter_context(jmsclient.connect(server.url))
            self._session = self._connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED)
            self._session.create_producer(self._queue).close()
            tally, self._log = (stack.enter_context(tempfile.NamedTemporaryFile()) for _ in range(2))
            tally.truncate(self._next_order + ORDERS_PER_WORKER)
            self._tally = stack.enter_context(mmap.mmap(tally.fileno(), 0))
            rest = [self._queue, handler, CONCURRENCY, tally.name]
            self._process = start_worker(stack, contender, kind, delayed_port(milliseconds, server.port), number, rest, self._log)
            self.close = stack.pop_all().close

    def warm_up(self, size: Size) -> None:
        seconds, is_warm = 0.0, size == QUICK
        while not is_warm:
            figures = self.run_round(size)
            seconds += ROUND_SECONDS
            is_warm = seconds >= (MIN_WARM_UP if figures.compiler_share <= WARM_COMPILER_SHARE else MAX_WARM_UP)

    def run_round(self, size: Size) -> Round:
        """Release orders with one commit, and measure from the first fifth of them until the queue is nearly empty."""
        count = 2000 if size == QUICK else max(2000, min(size.messages, int(self._rate * ROUND_SECONDS)))
        numbers = range(self._next_order, self._next_order + count)
        self._next_order = numbers.stop
        fill(self._session, self._queue, self._kind, orders(self._kind, numbers))
        self._session.commit()
        start, end, _ = (self._reach(numbers, share) for share in (0.2, 0.95, 1.0))
        done, seconds, processor, compiler = (after - before for before, after in zip(start, end, strict=True))
        if self._sends:
            self._empty(self._connection, f"{self._queue}.output")
        if not done:
            raise BenchmarkSkipped(f"{self._contender} handled {count} messages too quickly to be measured")
        self._rate = done / seconds
        return Round(self._rate, 1e6 * (processor - compiler) / done, compiler / (processor or 1))

    def _reach(self, numbers: range, share: float) -> tuple[int, float, float, float]:
        """Wait until this share of the orders is handled. Return their count, the time, and the processor times."""

        def handled() -> int:
            return self._tally[numbers.start : numbers.stop].count(1)

        wait(lambda: handled() >= share * len(numbers) or self._process.poll() is not None, 60)
        done, now = handled(), time.monotonic()
        if done < share * len(numbers):
            log = Path(self._log.name).read_text()[-1000:]
            raise BenchmarkSkipped(f"{self._contender} made no progress after {done} of {len(numbers)} messages: {log}")
        process, compiler = Path(f"/proc/{self._process.pid}"), 0.0
        for thread in (process / "task").iterdir():
            with suppress(OSError):  # the thread has ended
                compiler += processor_seconds(thread) if "Compiler" in (thread / "comm").read_text() else 0.0
        return done, now, processor_seconds(process), compiler


def warm_round(contender: str, kind: str, milliseconds: int, handler: str, size: Size) -> Round:
    """Measure a warm worker, which stays alive until two others have been used."""
    key = contender, kind, milliseconds, handler
    if (worker := _workers.pop(key, None)) is None:
        if len(_workers) > 1:
            _workers.pop(next(iter(_workers))).close()
        worker = BenchWorker(*key)
        atexit.register(worker.close)  # before the servers stop
        worker.warm_up(size)
    _workers[key] = worker
    return worker.run_round(size)


def rate(contender: str, kind: str, milliseconds: int, handler: str, size: Size) -> float:
    return warm_round(contender, kind, milliseconds, handler, size).rate


def processor_time(contender: str, kind: str, milliseconds: int, handler: str, size: Size) -> float:
    return warm_round(contender, kind, milliseconds, handler, size).microseconds


def fresh_rate(contender: str, kind: str, milliseconds: int, handler: str, size: Size) -> float:
    """Measure the first round of a new worker."""
    with closing(BenchWorker(contender, kind, milliseconds, handler)) as worker:
        return worker.run_round(size).rate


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
        name=f"Classic {delay} ms away, Java client: confirmed sends{case}, to {RELEASE}",
        ours=partial(figure, "plain", "Classic", delay, "send"),
        theirs=partial(figure, RELEASE, "Classic", delay, "send"),
        target=target,
        better="lower" if figure is processor_time else "higher",
        unit="µs/message" if figure is processor_time else "messages/s",
        pairs=3,
    )
    for delay, case, figure, target in (
        (1, "", rate, 1.3),
        (1, ", CPU", processor_time, 0.6),
        (5, "", rate, 0.95),
        (5, " in a fresh worker", fresh_rate, 0.95),
    )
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
        name="Artemis 5 ms away, Java client: read ahead with Redis and batch=100, to Spring JMS with prefetch and DUPS_OK",
        ours=partial(rate, "read ahead", "read ahead, batch=100", 5, "nothing"),
        theirs=partial(rate, "spring with prefetch and DUPS_OK", "no read ahead", 5, "nothing"),
        target=1.5,
        pairs=3,
    ),
    Ratio(
        name=f"Artemis 5 ms away, Java client: transacted handlers wait 5 ms, to {RELEASE}",
        ours=partial(rate, "transacted", "transacted", 5, "wait"),
        theirs=partial(rate, RELEASE, "transacted", 5, "wait"),
        target=1.0,
        pairs=3,
    ),
    Ratio(
        name="Artemis 1 ms away: order_by as the active replica, to ordered=False",
        ours=partial(rate, "elected", "AMQP elected", 1, "nothing"),
        theirs=partial(rate, "unelected", "AMQP unelected", 1, "nothing"),
        target=0.95,
        pairs=3,
    ),
)


def work(kind: str, url: str, database: str, queue: str, handler: str, concurrency: str, file: str) -> None:
    worker = jmsclient.Worker(url, history=f"redis://127.0.0.1:{database}")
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

    def book_feed(orders: list[dict]) -> None:
        for each in orders:
            tally[each["id"]] = 1

    source = f"{queue}?readAheadAllowed=YES" if kind.startswith("read ahead") else queue
    function = {"async": book_async, "batch": book_batch, "read ahead, batch=100": book_feed}.get(kind, book)
    worker.trigger(source, **{"concurrency": int(concurrency), **SETTINGS.get(kind, {})})(function)
    worker.run()


if __name__ == "__main__":
    work(*sys.argv[1:])
