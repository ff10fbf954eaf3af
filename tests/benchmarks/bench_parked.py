"""Measures the commands, the console, the gauges and a worker with 1,000,000 parked messages, against 1,000.

Each store is filled once, by copying one parked message. `decide --all` comes last, because it leaves none undecided.
"""

from __future__ import annotations

import atexit
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import cache, partial
from itertools import count, islice
from pathlib import Path
from typing import Any
from unittest.mock import patch
from uuid import uuid4

import psycopg
import redis
from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_sql import BODY, postgresql_url
from bench_trigger import Q, messages, redis_port
from prometheus_client import CollectorRegistry, generate_latest

from jmsclient import Message, Worker, connect
from jmsclient.exporters.prometheus import WorkerCollector
from jmsclient.history import open_history
from jmsclient.history.commands import Decide
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from jmsclient.operations.console.deployment import WorkerDeployment
from jmsclient.operations.console.service import ConsoleService

NAMESPACE = "bench"
COPY_IN_REDIS = """
local fields, parked_at = redis.call('HGETALL', KEYS[1]), redis.call('HGET', KEYS[1], 'p')
for number = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    local key, time = KEYS[1]:sub(1, -2) .. number, string.format('%d', parked_at + number)
    redis.call('HSET', key, unpack(fields))
    redis.call('HSET', key, 'p', time)
    redis.call('ZADD', KEYS[2], time, key)
end
"""
# The peak in `getrusage` would include the memory of the parent process.
COMMAND_WITH_PEAK = """
import sys
from jmsclient.cli.main import main
code = main(sys.argv[1:])
print(open("/proc/self/status").read().partition("VmHWM:")[2].split()[0], file=sys.stderr)
sys.exit(code)
"""
_redis_databases = count(1)


def _park_first(url: str) -> None:
    content = PlainContent(kind=MessageKind.TEXT, body=BODY, message_id="ID:0", destination=Q, properties={"uuid": "order-0"})
    with open_history(url, namespace=NAMESPACE) as history:
        history.trust()
        history.park(Q, "order-0", source="uuid", token="parker", envelope=encode(content), reason="abandoned")


def _copy_rows(database: Any, prefix: str, number: int) -> None:
    """Copy the only message, so that each was parked a microsecond after the previous one."""
    changed = {"id": "'order-' || n", "lease_until": "lease_until + n * 1e-6", "parked_at": "parked_at + n * 1e-6"}
    numbers = f"WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {number - 1})"
    for table in (f"{prefix}entries", f"{prefix}parked"):
        columns = [column[0] for column in database.execute(f"SELECT * FROM {table}").description]
        values = ", ".join(changed.get(column, column) for column in columns)
        database.execute(f"{numbers} INSERT INTO {table} SELECT {values} FROM numbers, {table} WHERE id = 'order-0'")
    database.commit()


@cache
def filled(store: str, number: int) -> str:
    """Return the URL of a history with this number of parked messages."""
    if store == "SQLite":
        folder = tempfile.TemporaryDirectory(prefix="bench-parked-")
        atexit.register(folder.cleanup)
        _park_first(url := f"sqlite:{folder.name}/history.db")
        with closing(sqlite3.connect(Path(folder.name, "history.db"))) as database:
            _copy_rows(database, "", number)
    elif store == "PostgreSQL":
        with psycopg.connect(server := postgresql_url("off"), autocommit=True) as database:
            database.execute(f"CREATE DATABASE parked_{number}")
        _park_first(url := f"{server.rpartition('/')[0]}/parked_{number}")
        with psycopg.connect(url, autocommit=True) as database:
            _copy_rows(database, "jmsclient_", number)
            database.execute("VACUUM ANALYZE")  # or autovacuum would run during the measurements
    else:
        _park_first(url := f"redis://127.0.0.1:{redis_port()}/{next(_redis_databases)}")
        with redis.Redis.from_url(url) as client:
            keys = *client.keys("*:order-0"), *client.scan_iter(_type="zset", match=f"*{{{NAMESPACE}:*")
            for start in range(1, number, 10_000):
                client.eval(COPY_IN_REDIS, 2, *keys, start, min(start + 10_000, number) - 1)
    return url


def _run_command(url: str, program: list[str], *words: str) -> str:
    command = [sys.executable, *program, "in-doubt", *words, "--history", url, "--namespace", NAMESPACE]
    result = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stderr


@contextmanager
def _worker(url: str, on_call: Callable[[], None] = lambda: None, **settings: int) -> Iterator[tuple[Worker, str]]:
    """Yield a worker that is not started, and the URL of its broker."""
    with open_history(url, namespace=NAMESPACE) as history:
        worker = Worker(broker := f"embedded:{uuid4().hex}", history=history)

        @worker.trigger(Q, **settings)
        def book(message: Message) -> None:
            on_call()

        yield worker, broker


def show_seconds(url: str) -> float:
    started = time.perf_counter()
    _run_command(url, ["-m", "jmsclient"], "show", "order-7")
    return time.perf_counter() - started


def first_page_seconds(url: str) -> float:
    """Return the seconds for the overview with its count, and for the first page of the list."""
    with _worker(url) as (worker, _), worker, closing(ConsoleService(WorkerDeployment(worker))) as service:
        started = time.perf_counter()
        while not (overview := service.now())["counts"]["in_doubt"]:
            assert time.perf_counter() < started + 60, overview["history"]
        assert service.messages.in_doubt(0)["items"]
        return time.perf_counter() - started


def scrape_seconds(url: str) -> float:
    """Return the mean seconds of a scrape whose gauges are not cached."""
    with _worker(url) as (worker, _), worker, patch("jmsclient.exporters.gauges.REFRESH_INTERVAL", 0):
        (registry := CollectorRegistry()).register(WorkerCollector(worker))
        started = time.perf_counter()
        for _ in range(10):
            assert b"jmsclient_in_doubt_messages{" in generate_latest(registry)
        return (time.perf_counter() - started) / 10


def peak_megabytes(words: str, url: str) -> float:
    if sys.platform != "linux":
        raise BenchmarkSkipped("peak memory is measured only on Linux")
    return int(_run_command(url, ["-c", COMMAND_WITH_PEAK], *words.split()).split()[-1]) / 1024


def rate(store: str, size: Size, *, decided: bool, **settings: int) -> float:
    """Return decided or new messages per second, from the first handler call to the last completion."""
    url, number, calls = filled(store, size.many), min(messages(size) // (1 if settings else 5), size.many // 10), list[float]()

    def record() -> None:
        calls.append(time.perf_counter())

    with (
        _worker(url, record, **settings) as (worker, broker),
        connect(broker) as connection,
        open_history(url, namespace=NAMESPACE) as history,
    ):
        if decided:
            parked = islice(history.scan_parked(Q), 10, 10 + number)  # the first ones stay for `show`
            while ids := [message.id for message in islice(parked, 250)]:
                history.exchange([Decide(trigger=Q, id=id_, source="uuid", token="", by="bench") for id_ in ids])
        else:
            producer = connection.create_session().create_producer(Q, persistent=False)
            producer.send_many([Message(BODY, properties={"uuid": uuid4().hex}) for _ in range(number)])
        with worker:
            deadline = time.monotonic() + 300
            while worker.triggers[Q].pipeline.counters.completed < number:
                assert time.monotonic() < deadline
                time.sleep(0.001)
            return number / (time.perf_counter() - calls[0])


def growth(store: str, what: str, measure: Callable[[str], float], unit: str, pairs: int, target: float | None = 2) -> Ratio:
    return Ratio(
        name=f"{store}: {what}, 1,000,000 parked to 1,000",
        ours=lambda size: measure(filled(store, size.many)),
        theirs=lambda size: measure(filled(store, size.few)),
        target=target,
        better="lower",
        unit=unit,
        pairs=pairs,
    )


def drain(store: str, what: str, **settings: int) -> Ratio:
    return Ratio(
        name=f"{store}: decided to new, {what}, 1,000,000 parked",
        ours=partial(rate, store, decided=True, **settings),
        theirs=partial(rate, store, decided=False, **settings),
        target=0.3,
        pairs=3,
    )


def ratios(store: str) -> tuple[Ratio, ...]:
    counting_target = None if store == "SQLite" else 2  # SQLite has no estimates, so it counts exactly, in proportion to the rows
    return (
        growth(store, "in-doubt show", show_seconds, "s", 3),
        growth(store, "console's first page", first_page_seconds, "s", 5, counting_target),
        growth(store, "scrape", scrape_seconds, "s", 5, counting_target),
        drain(store, "serial"),
        drain(store, "16 handlers", concurrency=16, prefetch=1000),
        growth(store, "memory of in-doubt list", partial(peak_megabytes, "list"), "MB", 1),
        growth(store, "memory of decide --all", partial(peak_megabytes, "decide --all --new --yes"), "MB", 1),
    )


RATIOS = (*ratios("SQLite"), *ratios("PostgreSQL"), *ratios("Redis"))
