"""The outbox relay from PostgreSQL to RabbitMQ 4, against a hand-written loop and against itself with many stored rows."""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from uuid import uuid4

import psycopg
from bench_pairs import QUICK, BenchmarkSkipped, Ratio, Size

from jmsclient import Connection, Message, Queue, connect
from jmsclient.history.outbox import BATCH_MESSAGES
from jmsclient.outbox import Outbox
from tests.support.brokers.launching import NotAvailable
from tests.support.brokers.rabbitmq42 import RabbitMQ42
from tests.support.servers.postgresql import PostgresqlServer, postgresql_programs

BODY = "x" * 100
ROWS = 10_000


@cache
def database_url() -> str:
    if (programs := postgresql_programs()) is None:
        raise BenchmarkSkipped("PostgreSQL is not installed")
    server = PostgresqlServer(programs)
    atexit.register(server.stop)
    return server.url


@cache
def rabbitmq_url() -> str:
    if url := os.environ.get("JMSCLIENT_TEST_RABBITMQ42_URL"):
        return url
    folder = tempfile.mkdtemp(prefix="bench-outbox-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    try:
        broker = RabbitMQ42(Path(folder))
        broker.prepare()
        atexit.register(broker.stop)
        broker.start()
    except NotAvailable as error:
        raise BenchmarkSkipped(f"RabbitMQ cannot be started: {error}") from error
    return broker.url


@contextmanager
def _servers(size: Size) -> Iterator[tuple[psycopg.Connection, Connection, Queue]]:
    queue = Queue(f"outbox-{uuid4().hex}")
    with (
        psycopg.connect(database_url(), autocommit=True) as database,
        connect("embedded:" if size is QUICK else rabbitmq_url()) as broker,
    ):
        broker.create_session().create_producer(queue)
        yield database, broker, queue
        database.execute("DROP TABLE IF EXISTS jmsclient_outbox, jmsclient_outbox_leases, by_hand")
        broker.administration.delete_destination(queue)


def relay(size: Size, *, keys: int = 0, long_backlog: bool = False, delayed: bool = False) -> float:
    """Return the rows per second for the first 10,000 rows."""
    rows = min(ROWS, size.messages)
    with _servers(size) as (database, broker, queue), Outbox(database_url()) as outbox:
        outbox.create_tables()
        outbox.send(queue, BODY, connection=database, key=0 if keys else None)
        database.execute(
            """INSERT INTO jmsclient_outbox (namespace, trigger_id, destination, stored_at, envelope, order_key)
            SELECT namespace, trigger_id, destination, stored_at, envelope, coalesce(mod(n, nullif(%s, 0))::text, '')
            FROM jmsclient_outbox, generate_series(2, %s) AS n""",
            (keys, max(rows, size.many) if long_backlog else rows),
        )
        if delayed:
            outbox.send(queue, BODY, connection=database, delivery_delay=86400)
            database.execute(
                """INSERT INTO jmsclient_outbox (namespace, trigger_id, destination, stored_at, envelope, order_key, state)
                SELECT namespace, trigger_id, destination, stored_at, envelope, '', left(state, -7) || lpad(n::text, 7, '0')
                FROM jmsclient_outbox, generate_series(2, %s) AS n WHERE state <> 'waiting'""",
                (size.many,),
            )
        started = time.perf_counter()
        with outbox.relay(broker) as running:
            while (sent := running.sent) < rows:
                assert running.error is None
                time.sleep(0.005)
            rate = sent / (time.perf_counter() - started)
            running.stop(0)
    return rate


def by_hand(size: Size) -> float:
    """Select, send with a `uuid` and delete, in batches of the relay's size."""
    rows = min(ROWS, size.messages)
    with _servers(size) as (database, broker, queue):
        database.execute("CREATE TABLE by_hand (id BIGINT PRIMARY KEY, uuid TEXT, body TEXT)")
        database.execute("INSERT INTO by_hand SELECT n, gen_random_uuid(), %s FROM generate_series(1, %s) AS n", (BODY, rows))
        started = time.perf_counter()
        producer = broker.create_session().create_producer(queue)
        while batch := database.execute("SELECT * FROM by_hand ORDER BY id LIMIT %s", (BATCH_MESSAGES,)).fetchall():
            producer.send_many([Message(body, properties={"uuid": uuid}) for _, uuid, body in batch])
            database.execute("DELETE FROM by_hand WHERE id = ANY(%s)", ([row[0] for row in batch],))
        return rows / (time.perf_counter() - started)


RATIOS = (
    Ratio(name="relay: to a hand-written loop", ours=relay, theirs=by_hand, target=0.5, pairs=5),
    Ratio(name="relay: 100 ordered keys, to a hand-written loop", ours=partial(relay, keys=100), theirs=by_hand, pairs=3),
    Ratio(
        name="relay: 1,000,000 waiting rows, to 10,000", ours=partial(relay, long_backlog=True), theirs=relay, target=0.8, pairs=3
    ),
    Ratio(name="relay: 1,000,000 delayed rows, to none", ours=partial(relay, delayed=True), theirs=relay, target=0.8, pairs=3),
)
