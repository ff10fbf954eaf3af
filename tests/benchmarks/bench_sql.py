"""The SQL histories: PostgreSQL against Redis, and in-transaction mode against a hand-written inbox loop.

Both sides of a ratio have the same durability. Against Redis, neither server flushes to disk. In a transaction, both sides do.
"""

from __future__ import annotations

import asyncio
import atexit
import sqlite3
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import cache, partial
from itertools import count
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_spring import delayed_port
from bench_trigger import Q, flushed, messages, redis_port

import jmsclient
from jmsclient import Delivery, Message, Worker
from jmsclient.history import DocumentHistory, HistoryTransaction, SqlHistory, open_history
from tests.support.servers import mariadb
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs

BODY = "x" * 100
DISTANT = "PostgreSQL 1 ms away"
PLACEHOLDER = {"PostgreSQL": "%s", DISTANT: "%s", "MariaDB": "%s", "SQLite": "?"}


@cache
def postgresql_url(fsync: str) -> str:
    if (programs := postgresql_programs()) is None:
        raise BenchmarkSkipped("PostgreSQL is not installed")
    server = PostgresqlServer(programs, fsync=fsync)
    atexit.register(server.stop)
    return server.url


@cache
def distant_postgresql_url() -> str:
    """Return the URL of a proxy that delays by 1 ms the responses of a server that waits for its disk."""
    port = urlsplit(url := postgresql_url("on")).port
    return url.replace(f":{port}", f":{delayed_port(1, port)}")


@cache
def _mariadb() -> str:
    if (program := mariadb.mariadb_program()) is None:
        raise BenchmarkSkipped("MariaDB is not installed")
    server = mariadb.MariadbServer(program, fsync=True)
    atexit.register(server.stop)
    return server.url


@contextmanager
def _database(engine: str, fsync: str = "on") -> Iterator[Callable[[], Any]]:
    """Yield a function that connects to a database with empty tables."""
    with tempfile.TemporaryDirectory(prefix="bench-sql-") as folder:
        sqlite = engine == "SQLite"
        if sqlite:
            connect = partial(sqlite3.connect, Path(folder, "shop.db"), timeout=60)
        elif engine == DISTANT:
            connect = partial(psycopg.connect, distant_postgresql_url())
        else:
            connect = (
                partial(mariadb.connect, _mariadb()) if engine == "MariaDB" else partial(psycopg.connect, postgresql_url(fsync))
            )
        with closing(connect()) as connection, closing(connection.cursor()) as cursor:
            drop = "DROP TABLE IF EXISTS inbox, orders, jmsclient_entries, jmsclient_clock"
            cursor.execute("PRAGMA journal_mode = WAL" if sqlite else drop)
            cursor.execute("CREATE TABLE inbox (id VARCHAR(100) PRIMARY KEY)")
            cursor.execute("CREATE TABLE orders (body TEXT)")
            connection.commit()
        yield connect


def empty_step() -> None:
    pass


def _worker_rate(
    history: DocumentHistory,
    number: int,
    concurrency: int,
    insert: str | None = None,
    batch: int = 1,
    *,
    is_async: bool = False,
    has_step: bool = False,
) -> float:
    """Return messages per second, from the first handler call to the last completion."""
    url, calls, last_call = f"embedded:{uuid4().hex}", count(1), threading.Event()
    started = 0.0

    def handle(message: Message) -> None:
        nonlocal started
        if (call := next(calls)) == 1:
            started = time.perf_counter()
        elif call == number:
            last_call.set()

    def pay(message: Message, delivery: Delivery) -> None:
        handle(message)
        delivery.once("pay", empty_step)

    def book(message: Message, transaction: HistoryTransaction) -> None:
        handle(message)
        transaction.connection.cursor().execute(insert, (BODY,))

    def book_many(batch: list[Message], transaction: HistoryTransaction) -> None:
        for message in batch:
            handle(message)
        transaction.connection.cursor().executemany(insert, [(BODY,)] * len(batch))

    async def book_async(message: Message, transaction: HistoryTransaction) -> None:
        handle(message)
        await transaction.connection.execute(insert, (BODY,))

    with history, jmsclient.connect(url) as broker:
        producer = broker.create_session().create_producer(Q, persistent=False)
        producer.send_many([Message(BODY, properties={"uuid": str(index)}) for index in range(number)])
        worker = Worker(url, history=history)
        worker.trigger(Q, prefetch=1000, concurrency=concurrency, batch=batch)(
            book_async if is_async else book_many if batch > 1 else book if insert else pay if has_step else handle
        )
        with worker:
            assert last_call.wait(300)
            while worker.triggers[Q].pipeline.counters.completed < number:
                time.sleep(0.001)
            seconds = time.perf_counter() - started
        assert history.statistics() == {"completed": number} | ({"steps": number} if has_step else {})
    return number / seconds


def on_postgresql(size: Size, *, concurrency: int = 32, fsync: str = "off", has_step: bool = False) -> float:
    with _database("PostgreSQL", fsync) as connect:
        return _worker_rate(SqlHistory(connect), messages(size), concurrency, has_step=has_step)


def on_redis(size: Size, *, concurrency: int = 32, has_step: bool = False) -> float:
    flushed().close()
    return _worker_rate(open_history(f"redis://127.0.0.1:{redis_port()}/0"), messages(size), concurrency, has_step=has_step)


def in_transaction(engine: str, concurrency: int, size: Size, batch: int = 1) -> float:
    with _database(engine) as connect:
        insert = f"INSERT INTO orders VALUES ({PLACEHOLDER[engine]})"
        return _worker_rate(SqlHistory(connect), messages(size) // 2, concurrency, insert, batch)


def by_hand(engine: str, concurrency: int, size: Size) -> float:
    """Insert the id and the row in one transaction, on a connection per thread. No broker is involved."""
    number, value = messages(size) // 2, PLACEHOLDER[engine]
    remember = f"INSERT INTO inbox VALUES ({value}) ON CONFLICT DO NOTHING"
    if engine == "MariaDB":
        remember = f"INSERT IGNORE INTO inbox VALUES ({value})"

    def loop(first: int) -> float:
        with closing(connect()) as connection:
            for index in range(first, number, concurrency):
                cursor = connection.cursor()
                cursor.execute(remember, (str(index),))
                if cursor.rowcount:
                    connection.cursor().execute(f"INSERT INTO orders VALUES ({value})", (BODY,))
                connection.commit()
            return time.perf_counter()

    with _database(engine) as connect, ThreadPoolExecutor(concurrency) as pool:
        started = time.perf_counter()
        return number / (max(pool.map(loop, range(concurrency))) - started)


def in_async_transaction(concurrency: int, size: Size) -> float:
    with _database("PostgreSQL"):
        insert = "INSERT INTO orders VALUES (%s)"
        return _worker_rate(open_history(postgresql_url("on")), messages(size) // 2, concurrency, insert, is_async=True)


def by_hand_async(concurrency: int, size: Size) -> float:
    """Run the statements of `by_hand` on a connection per task."""
    number = messages(size) // 2

    async def loop(first: int) -> float:
        async with await psycopg.AsyncConnection.connect(postgresql_url("on")) as connection:
            for index in range(first, number, concurrency):
                if (await connection.execute("INSERT INTO inbox VALUES (%s) ON CONFLICT DO NOTHING", (str(index),))).rowcount:
                    await connection.execute("INSERT INTO orders VALUES (%s)", (BODY,))
                await connection.commit()
            return time.perf_counter()

    async def rate() -> float:
        started = time.perf_counter()
        return number / (max(await asyncio.gather(*map(loop, range(concurrency)))) - started)

    with _database("PostgreSQL"):
        return asyncio.run(rate())


RATIOS = (
    Ratio(name="SQL history: PostgreSQL, 32 handlers, to Redis", ours=on_postgresql, theirs=on_redis, target=0.4),
    *(
        Ratio(
            name=f"SQL history: {engine} transaction, concurrency {concurrency}, to a hand-written loop",
            ours=partial(in_transaction, engine, concurrency),
            theirs=partial(by_hand, engine, concurrency),
            target=0.4 if engine == "MariaDB" else 0.5,
            pairs=3,
        )
        for engine, concurrency in (("PostgreSQL", 32), ("PostgreSQL", 1), ("MariaDB", 32), ("MariaDB", 1), ("SQLite", 1))
    ),
    *(
        Ratio(
            name=f"SQL history: PostgreSQL transaction, async, concurrency {concurrency}, to a hand-written async loop",
            ours=partial(in_async_transaction, concurrency),
            theirs=partial(by_hand_async, concurrency),
            target=0.4,
            pairs=3,
        )
        for concurrency in (32, 1)
    ),
    Ratio(
        name="SQL history: PostgreSQL transaction, batches of 50, to a hand-written loop that commits each message",
        ours=partial(in_transaction, "PostgreSQL", 1, batch=50),
        theirs=partial(by_hand, "PostgreSQL", 1),
        target=3,
        pairs=3,
    ),
)
