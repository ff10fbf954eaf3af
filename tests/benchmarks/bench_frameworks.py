"""A worker with a Redis history and 32 handlers on RabbitMQ, against the fastest of FastStream, Dramatiq and Celery.

Each run starts a new worker on a classic queue full of persistent 300-byte JSON orders. Handlers that send are measured by the
messages that reach the output queue. Needs Linux and the extra `bench`. JMSCLIENT_TEST_RABBITMQ42_URL may name a local broker.
"""

from __future__ import annotations

import atexit
import json
import mmap
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_trigger import flushed, redis_port

import jmsclient
from jmsclient.history import open_history

HERE = Path(__file__).parent
WARM_UP, WINDOW = 0.3, 1.0
_resources = ExitStack()
atexit.register(_resources.close)


class Contender(NamedTuple):
    library: str
    mode: str = "plain"
    concurrency: int = 32


class Workload(NamedTuple):
    name: str
    handler: str
    target: float
    peers: tuple[Contender, ...]
    """Each library in the fastest configuration that was tried for this workload."""
    delayed: bool = False


class Result(NamedTuple):
    rate: float
    mebibytes: float


PLAIN, ASYNC, OUTBOX = (Contender("jmsclient", mode) for mode in ("plain", "async", "outbox"))
FASTSTREAM, DRAMATIQ_8 = Contender("faststream", "async"), Contender("dramatiq", concurrency=8)
CONCURRENT = (FASTSTREAM, Contender("dramatiq"), Contender("celery", "gevent"))
SEND = Workload("send one message", "send", 4, (FASTSTREAM, DRAMATIQ_8, Contender("celery", "prefork", 4)))
WORKLOADS = (
    Workload("do nothing", "nothing", 7, (FASTSTREAM, DRAMATIQ_8, Contender("celery", "solo", 1))),
    Workload("wait 5 ms", "wait", 3.5, CONCURRENT),
    SEND,
    Workload("send with 1 ms of network delay", "send", 3.5, CONCURRENT, delayed=True),
)


@contextmanager
def program(name, *arguments, **streams):
    with subprocess.Popen([sys.executable, HERE / name, *map(str, arguments)], process_group=0, **streams) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@cache
def broker_url():
    if sys.platform != "linux" or not all(map(find_spec, ("faststream", "dramatiq", "celery", "gevent", "pika", "uvloop"))):
        raise BenchmarkSkipped("needs Linux and the other frameworks: .venv/bin/pip install -e '.[bench]'")
    if url := os.environ.get("JMSCLIENT_TEST_RABBITMQ42_URL"):
        return url
    from tests.support.brokers.launching import NotAvailable
    from tests.support.brokers.rabbitmq42 import RabbitMQ42

    broker = RabbitMQ42(Path(_resources.enter_context(tempfile.TemporaryDirectory())))
    try:
        broker.prepare()
    except NotAvailable as reason:
        raise BenchmarkSkipped(f"RabbitMQ cannot be started here: {reason}") from reason
    _resources.callback(broker.stop)
    broker.start()
    return broker.url


@cache
def urls(*, delayed):
    direct = {"broker": broker_url(), "redis": f"redis://127.0.0.1:{redis_port()}"}
    if not delayed:
        return direct
    ports = [urlsplit(url).port for url in direct.values()]
    proxy = _resources.enter_context(program("delaying_proxy.py", 1, *ports, stdout=subprocess.PIPE, text=True))
    routes = zip(direct.items(), ports, proxy.stdout.readline().split(), strict=True)
    return {name: url.replace(f":{port}", f":{proxied}") for (name, url), port, proxied in routes}


@cache
def channel():
    import pika

    return _resources.enter_context(pika.BlockingConnection(pika.URLParameters(broker_url() + "?heartbeat=0"))).channel()


def depth(queue):
    """Declare a queue as its library does, and return its number of ready messages."""
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue + ".XQ"} if "dramatiq" in queue else None
    return channel().queue_declare(queue, durable=True, arguments=arguments).method.message_count


@cache
def order(number):
    lines = [{"article": f"A-{line:05}", "quantity": line, "cents": 450 * line} for line in (1, 2, 3)]
    fields = {"id": number, "customer": f"customer-{number % 997}", "currency": "EUR", "lines": lines, "note": ""}
    return fields | {"note": "x" * (300 - len(json.dumps(fields, separators=(",", ":"))))}


def fill(library, queue, count):
    """Fill a queue with orders in the library's own envelope."""
    import celery
    import dramatiq
    import pika

    depth(queue)
    if library == "jmsclient":
        with jmsclient.connect(broker_url()) as connection:
            messages = (jmsclient.Message(order(number), properties={"uuid": str(number)}) for number in range(count))
            connection.create_session().create_producer(queue).send_many(messages)
        return
    tasks = celery.Celery().amqp
    for number in range(count):
        body, headers = order(number), None
        if library == "dramatiq":
            body = dramatiq.Message(queue, "book", (body,), {}, {}).asdict()
        elif library == "celery":
            headers, _, body, _ = tasks.as_task_v2(f"task-{number}", "book", (body,), ignore_result=True)
        properties = pika.BasicProperties("application/json", "utf-8", headers, delivery_mode=2)
        channel().basic_publish("", queue, json.dumps(body, separators=(",", ":")), properties)
    wait(lambda: depth(queue) == count, 30)


def wait(condition, seconds):
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.02)


def run(contender: Contender, workload: Workload, size: Size) -> Result:
    """Measure one new worker after a warm-up, and stop before its queue runs empty."""
    servers, queue = urls(delayed=workload.delayed), f"bench.{contender.library}"
    output, count = f"{queue}.output", max(7000, size.messages // 3 if contender.library == "jmsclient" else 0)
    flushed()
    with open_history(servers["redis"]) as history:
        history.trust()
    with ExitStack() as stack:
        for name in (queue, output):
            stack.callback(channel().queue_delete, name)
        depth(output)
        fill(contender.library, queue, count)
        tally, log = (Path(stack.enter_context(tempfile.NamedTemporaryFile()).name) for _ in range(2))
        tally.write_bytes(bytes(count))
        job = contender._asdict() | servers | {"handler": workload.handler, "queue": queue, "output": output, "tally": str(tally)}
        stream = stack.enter_context(log.open("wb"))
        worker = stack.enter_context(program("framework_workers.py", json.dumps(job), stdout=stream, stderr=stream))

        def handled():
            return tally.read_bytes().count(1)

        progress = partial(depth, output) if workload.handler == "send" else handled
        wait(lambda: progress() > 64 or worker.poll() is not None, 60)
        wait(lambda: handled() > 0.2 * count, WARM_UP)
        before, started = progress(), time.monotonic()
        wait(lambda: handled() > 0.85 * count, WINDOW)
        done, seconds = progress() - before, time.monotonic() - started
        if not done:
            raise BenchmarkSkipped(f"{contender} made no progress after {before} of {count} messages: {log.read_text()[-1000:]}")
        pages = int(Path(f"/proc/{worker.pid}/statm").read_text().split()[1])
        return Result(done / seconds, pages * mmap.PAGESIZE / 2**20)


def rate(contender: Contender, workload: Workload, size: Size) -> float:
    return run(contender, workload, size).rate


@cache
def fastest_peer(workload: Workload, size: Size) -> Contender:
    rates = {peer: rate(peer, workload, size) for peer in workload.peers}
    print(", ".join(f"{peer.library} {value:.0f}/s" for peer, value in rates.items()), file=sys.stderr)
    return max(rates, key=rates.get)


def peer_rate(workload: Workload, size: Size) -> float:
    return rate(fastest_peer(workload, size), workload, size)


RATIOS = (
    *(
        Ratio(
            name=f"frameworks: {ours.mode} handlers {workload.name}, to the fastest peer",
            ours=partial(rate, ours, workload),
            theirs=partial(peer_rate, workload),
            target=workload.target,
            pairs=3,
        )
        for workload in WORKLOADS
        for ours in (PLAIN, ASYNC)
    ),
    Ratio(
        name="frameworks: outbox=True, to without",
        ours=partial(rate, OUTBOX, SEND),
        theirs=partial(rate, PLAIN, SEND),
        target=0.7,
        pairs=3,
    ),
    Ratio(
        name="frameworks: memory of a worker that sends, MiB",
        ours=lambda size: max(run(ours, SEND, size).mebibytes for ours in (PLAIN, ASYNC, OUTBOX)),
        target=60,
        better="lower",
        unit="MiB",
        pairs=1,
    ),
)
