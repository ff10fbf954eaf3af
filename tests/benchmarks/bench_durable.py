"""Compares the embedded broker's durable store with a plain `sqlite3` program that uses the same bodies, batches and settings."""

from __future__ import annotations

import sqlite3
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from bench_embedded import BATCH, BODY, connection
from bench_pairs import Ratio, Size, run_in_thread

from jmsclient import AcknowledgeMode

MESSAGE_DIVISOR = 5  # These benchmarks use fewer messages, because each batch waits for the disk.


def _messages(size: Size) -> int:
    return max(BATCH, size.messages // MESSAGE_DIVISOR // BATCH * BATCH)


def durable(size: Size) -> float:
    """Measure sending all messages in batches of 64, then receiving and acknowledging them in batches of 64."""
    messages = _messages(size)
    with TemporaryDirectory() as folder, connection(f"?store={Path(folder) / 'bench.db'}") as conn:

        def run() -> float:
            producer = conn.create_session().create_producer("queue:///bench")
            session = conn.create_session(AcknowledgeMode.CLIENT)
            consumer = session.create_consumer("queue:///bench", prefetch=4 * BATCH)
            started = time.perf_counter()
            for _ in range(0, messages, BATCH):
                producer.send_many([BODY] * BATCH)
            for _ in range(0, messages, BATCH):
                for _ in range(BATCH):
                    received = consumer.receive(30.0)
                    assert received is not None
                    assert received.body == BODY
                session.acknowledge()
            return time.perf_counter() - started

        return messages / run_in_thread(run)


def bare_sqlite(size: Size, synchronous: str = "FULL") -> float:
    """Measure inserting all rows in transactions of 64, then selecting and deleting them in transactions of 64."""
    messages = _messages(size)
    with TemporaryDirectory() as folder:

        def run() -> float:
            store = sqlite3.connect(Path(folder) / "bench.db", isolation_level=None)
            store.execute("PRAGMA journal_mode = WAL")
            store.execute(f"PRAGMA synchronous = {synchronous}")
            store.execute("CREATE TABLE messages (sequence INTEGER PRIMARY KEY, body TEXT NOT NULL)")
            started = time.perf_counter()
            for _ in range(0, messages, BATCH):
                store.execute("BEGIN IMMEDIATE")
                store.executemany("INSERT INTO messages (body) VALUES (?)", [(BODY,)] * BATCH)
                store.execute("COMMIT")
            for _ in range(0, messages, BATCH):
                store.execute("BEGIN IMMEDIATE")
                rows = store.execute("SELECT sequence, body FROM messages ORDER BY sequence LIMIT ?", (BATCH,)).fetchall()
                assert all(body == BODY for _, body in rows)
                store.executemany("DELETE FROM messages WHERE sequence = ?", [(sequence,) for sequence, _ in rows])
                store.execute("COMMIT")
            took = time.perf_counter() - started
            store.close()
            return took

        return messages / run_in_thread(run)


RATIOS = (
    Ratio(
        name="durable: batches of 64, to bare sqlite3",
        ours=durable,
        theirs=bare_sqlite,
        target=0.6,
        about={"acknowledge": "CLIENT", "persistent": True, "threads": 1, "synchronous": "FULL"},
    ),
    Ratio(
        name="durable: what FULL costs bare sqlite3, to NORMAL",
        ours=bare_sqlite,
        theirs=lambda size: bare_sqlite(size, "NORMAL"),
        about={"threads": 1},
    ),
)
