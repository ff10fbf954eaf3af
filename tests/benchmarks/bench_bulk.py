"""Bulk work through the interfaces that users call, mostly with the broker 3 ms away. Each measurement checks its result.

Each runs this file as a program, because other benchmarks fork and Java does not survive that, and so that it can use the library
of an earlier release. With `--quick`, both sides use this tree, the embedded broker stands in for Classic, and only
Java needs another process.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import time
import timeit
from collections.abc import Callable
from functools import partial
from uuid import uuid4

from bench_pairs import QUICK, Ratio, Size

import jmsclient

BODY = "x" * 300
DELAY = 3
"""The milliseconds for which a proxy holds the broker's responses."""
RELEASE, RELEASE_COMMIT = "0.19.0", "d92e3027"
ACKNOWLEDGE_EVERY = 50


# -- jobs, each of which returns a rate ---------------------------------------------------------------------------------


def timed(count: int, call: Callable[[], object]) -> float:
    started = time.perf_counter()
    call()
    return count / (time.perf_counter() - started)


def numbered(count: int) -> list[str]:
    return [f"{number:{len(BODY)}}" for number in range(count)]


def take_all(url: str, queue: str) -> list[str]:
    with jmsclient.connect(url) as connection:
        consumer = connection.create_session(jmsclient.AcknowledgeMode.DUPS_OK).create_consumer(queue)
        return [message.text for message in iter(partial(consumer.receive, 0.5), None)]


def send_many(count: int, url: str, direct_url: str) -> float:
    queue, bodies = uuid4().hex, numbered(count)
    with jmsclient.connect(url) as connection:
        producer = connection.create_session().create_producer(queue)
        producer.send_many(warm_up := bodies[: count * 3 // 10])
        rate = timed(count, lambda: producer.send_many(bodies))
        assert take_all(direct_url, queue) == warm_up + bodies
    return rate


def relay(count: int, url: str, direct_url: str, database_url: str) -> float:
    import psycopg

    from jmsclient.outbox import Outbox

    queue, sent = uuid4().hex, []

    def run(outbox: Outbox, rows: int) -> float:
        started = time.perf_counter()
        with outbox.relay(connection) as running:
            while running.sent < rows:
                assert running.error is None
                time.sleep(0.005)
            return rows / (time.perf_counter() - started)

    with jmsclient.connect(url) as connection, psycopg.connect(database_url) as database:
        for bodies in (numbered(count * 3 // 10), numbered(count)):  # the first round warms up
            with Outbox(database_url, namespace=f"bulk{uuid4().hex}") as outbox:
                outbox.create_tables()
                for body in bodies:
                    outbox.send(queue, body, connection=database)
                database.commit()
                rate = run(outbox, len(bodies))
            sent += bodies
        assert sorted(take_all(direct_url, queue)) == sorted(sent)
    return rate


def dead_letters(count: int, url: str, direct_url: str, action: str) -> float:
    """Time the whole command, with the start of Java. The letters are sent through Java too, or it could not select them."""
    from jmsclient.message.dead_letter import KEY, ORIGINAL_DESTINATION, SERVICE

    queue, origin = uuid4().hex, uuid4().hex
    record = {ORIGINAL_DESTINATION: f"queue:///{origin}", SERVICE: "default"}
    options = ["--format", "json", "--limit", str(count + 1)] if action == "list" else ["--all"]
    command = [sys.executable, "-m", "jmsclient", "dead-letters", action, *options, "--queue", queue, "--url", url]
    output: list[bytes] = []
    with jmsclient.connect(f"{direct_url}&set.consumerWindowSize=500000") as connection:
        session = connection.create_session(jmsclient.AcknowledgeMode.TRANSACTED)
        letters = [jmsclient.Message(BODY, properties=record | {KEY: f"A-{number}"}) for number in range(count)]
        session.create_producer(queue).send_many(letters)
        session.commit()
        rate = timed(count, lambda: output.extend(subprocess.check_output(command).splitlines()))
        assert connection.administration.statistics(queue if action == "list" else origin).messages_current == count
    assert action != "list" or len(set(output)) == len(output) == count
    return rate


def report(count: int, url: str) -> float:
    """Report on keys of which half are completed, and half unknown."""
    from jmsclient.history import Claim, Complete, open_history

    trigger, keys, reports = "queue:///orders", [str(uuid4()) for _ in range(count)], []
    with open_history(url, namespace=f"bulk{uuid4().hex}") as history:
        history.trust()
        for start in range(0, count, 500):
            ids = [{"trigger": trigger, "id": key, "source": "uuid", "token": "bench"} for key in keys[start : start + 500 : 2]]
            history.exchange([Claim(**each, lease=30) for each in ids])
            history.exchange([Complete(**each, history_ttl=600) for each in ids])
        rate = timed(count, lambda: reports.extend(history.report(trigger, keys)))
    assert [each.state for each in reports] == ["completed", "no record"] * (count // 2)
    return rate


def consume(count: int, url: str, mode: str, style: str) -> float:
    """Receive with `receive()` or a listener. The first `ACKNOWLEDGE_EVERY` messages warm up."""
    queue, total, times, is_done = uuid4().hex, ACKNOWLEDGE_EVERY + count, [], threading.Event()

    def handle(message: jmsclient.Message) -> None:
        if mode == "CLIENT" and (len(times) + 1) % ACKNOWLEDGE_EVERY == 0:
            message.acknowledge()
        times.append(time.perf_counter())
        if len(times) == total:
            is_done.set()

    with jmsclient.connect(url) as connection:
        connection.create_session().create_producer(queue).send_many([BODY] * total)
        consumer = connection.create_session(jmsclient.AcknowledgeMode[mode]).create_consumer(queue)
        if style == "listener":
            consumer.listener = handle
        else:
            for _ in range(total):
                handle(consumer.receive(60))
        assert is_done.wait(60)
    return count / (times[-1] - times[ACKNOWLEDGE_EVERY - 1])


# -- measurements -------------------------------------------------------------------------------------------------------
# They import the servers' modules themselves, which would slow down the start of every job.


def run_job(
    job: Callable[..., float], count: int, arguments: Callable[[Size], list[str]], size: Size, *, is_release: bool
) -> float:
    from bench_spring import release_path

    values = [min(count, size.messages), *arguments(size)]
    if size == QUICK and "classpath=" not in str(values):
        return job(*values)
    environment = os.environ | ({"PYTHONPATH": release_path(RELEASE_COMMIT)} if is_release and size != QUICK else {})
    request = json.dumps([job.__name__, *values])
    return float(subprocess.check_output([sys.executable, __file__, request], env=environment, timeout=300))


def classic_urls(size: Size) -> list[str]:
    """Return the distant URL for the Java client, and a direct one for checking the result."""
    from bench_spring import classic, delayed_port, url_of

    if size == QUICK:
        return [f"embedded://{uuid4().hex}"] * 2
    return [url_of("ours", "Classic", delayed_port(DELAY, classic().port)), classic().url]


def artemis_urls(_: Size) -> list[str]:
    """Return the Java client's distant URL and its direct one."""
    from bench_spring import broker, delayed_port, url_of

    return [url_of("ours", "plain", port) for port in (delayed_port(DELAY, broker().port), broker().port)]


def redis_url() -> str:
    from bench_trigger import redis_port

    return f"redis://127.0.0.1:{redis_port()}"


def postgresql_url() -> str:
    from bench_outbox import database_url

    return database_url()


def to_release(name: str, target: float, job: Callable[..., float], count: int, arguments: Callable[[Size], list[str]]) -> Ratio:
    run = partial(run_job, job, count, arguments)
    ours, theirs = partial(run, is_release=False), partial(run, is_release=True)
    return Ratio(name=f"bulk: {name}, to {RELEASE}", ours=ours, theirs=theirs, target=target, pairs=3)


def consuming(mode: str, style: str, size: Size) -> float:
    return run_job(consume, 300, lambda size: [artemis_urls(size)[0], mode, style], size, is_release=False)


def writing_model(kilobytes: int, write: Callable[[object], object], size: Size) -> float:
    """Return the microseconds for writing an order of about this size."""
    import pydantic

    class Line(pydantic.BaseModel):
        article: str
        quantity: int
        price: float
        note: str | None = None

    class Order(pydantic.BaseModel):
        id: int
        lines: list[Line]

    count = min(16 * kilobytes, size.messages)
    lines = [Line(article=f"article-{number}", quantity=number % 9, price=number % 999 / 100) for number in range(count)]
    call, calls = partial(write, Order(id=1, lines=lines)), max(1, size.messages // count)
    return 1e6 * timeit.timeit(call, number=calls, timer=time.process_time) / calls


RATIOS = (
    to_release("send_many, Classic 3 ms away", 5, send_many, 1000, classic_urls),
    to_release("outbox relay, Classic 3 ms away", 4, relay, 1000, lambda size: [*classic_urls(size), postgresql_url()]),
    to_release("dead-letters list, Artemis 3 ms away", 2.3, dead_letters, 2000, lambda size: [*artemis_urls(size), "list"]),
    to_release("dead-letters retry, Artemis 3 ms away", 2, dead_letters, 1000, lambda size: [*artemis_urls(size), "retry"]),
    to_release("history.report on Redis", 1.5, report, 10_000, lambda _: [redis_url()]),
    to_release("history.report on PostgreSQL", 1.5, report, 10_000, lambda _: [postgresql_url()]),
    # These have no target, because DUPS_OK commits each message through a Java client (IF-39.3).
    *(
        Ratio(
            name=f"bulk: DUPS_OK {style}, Artemis 3 ms away, to CLIENT with an acknowledgement for each {ACKNOWLEDGE_EVERY}",
            ours=partial(consuming, "DUPS_OK", style),
            theirs=partial(consuming, "CLIENT", style),
            pairs=3,
        )
        for style in ("receive", "listener")
    ),
    *(
        Ratio(
            name=f"bulk: a pydantic model of {label} as a body, to model_dump_json",
            ours=partial(writing_model, kilobytes, jmsclient.Message),
            theirs=partial(writing_model, kilobytes, lambda model: model.model_dump_json()),
            target=6,
            better="lower",
            unit="µs/message",
        )
        for label, kilobytes in (("1 kB", 1), ("1 MB", 1000))
    ),
)

if __name__ == "__main__":
    job_name, *job_arguments = json.loads(sys.argv[1])
    print(globals()[job_name](*job_arguments))
