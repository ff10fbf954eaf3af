"""A handler with a SQLAlchemy session on RabbitMQ and PostgreSQL, against FastStream with a hand-written inbox table.

Each run starts a new worker on a full classic queue, and counts the rows that it commits. Both sides have a connection per handler
and flush each commit to disk. FastStream has no batches on RabbitMQ, so it always commits once per message.
"""

from __future__ import annotations

import json
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psycopg
from bench_frameworks import WARM_UP, WINDOW, broker_url, channel, fill, program, wait
from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_sql import DISTANT, distant_postgresql_url, postgresql_url

QUEUE = "bench.inbox"
TABLES = """DROP TABLE IF EXISTS invoices, received, jmsclient_entries, jmsclient_clock;
    CREATE TABLE invoices (number serial PRIMARY KEY, order_id integer NOT NULL);
    CREATE TABLE received (id varchar PRIMARY KEY)"""


class Service(NamedTuple):
    session: str
    driver: str
    handlers: int = 1
    batch: int = 1
    is_distant: bool = False


def rate(library: str, service: Service, size: Size) -> float:
    """Measure one new worker after a warm-up, and stop before its queue runs empty."""
    count = 12_000 if service.batch > 1 and library == "jmsclient" else 3000
    database_url = distant_postgresql_url() if service.is_distant else postgresql_url("on")
    job = service._asdict() | {"library": library, "broker": broker_url(), "database": database_url, "queue": QUEUE}
    with ExitStack() as stack:
        database = stack.enter_context(psycopg.connect(postgresql_url("on"), autocommit=True))
        database.execute(TABLES)
        stack.callback(channel().queue_delete, QUEUE)
        fill("jmsclient", QUEUE, count)
        log = stack.enter_context(tempfile.NamedTemporaryFile())
        worker = stack.enter_context(program("inbox_workers.py", json.dumps(job), stdout=log, stderr=log))

        def committed():
            return database.execute("SELECT coalesce(max(number), 0) FROM invoices").fetchone()[0]

        wait(lambda: committed() > 64 or worker.poll() is not None, 60)
        wait(lambda: committed() > 0.2 * count, WARM_UP)
        before, started = committed(), time.monotonic()
        wait(lambda: committed() > 0.85 * count, WINDOW)
        done, seconds = committed() - before, time.monotonic() - started
        if not done:
            raise BenchmarkSkipped(f"{library} made no progress after {before} messages: {Path(log.name).read_text()[-1000:]}")
        return done / seconds


def ratio(service: Service, target: float | None) -> Ratio:
    load = f"batches of {service.batch}" if service.batch > 1 else f"concurrency {service.handlers}"
    if service.is_distant:
        load += f", {DISTANT}"
    return Ratio(
        name=f"frameworks: {service.session} on {service.driver}, {load}, to FastStream with an inbox",
        ours=partial(rate, "jmsclient", service),
        theirs=partial(rate, "faststream", service),
        target=target,
        pairs=3,
    )


RATIOS = (
    *(
        ratio(Service("AsyncSession", driver, handlers, batch), target)
        for handlers, batch, target in ((1, 1, 0.55), (16, 1, 0.85), (1, 50, 3))
        for driver in ("asyncpg", "psycopg")
    ),
    *(ratio(Service("Session", "psycopg", handlers), 0.8) for handlers in (1, 16)),
    ratio(Service("Session", "psycopg", is_distant=True), 0.8),
    ratio(Service("AsyncSession", "asyncpg", is_distant=True), 0.55),
)
