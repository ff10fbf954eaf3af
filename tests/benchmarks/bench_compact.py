"""Measures the Redis memory that a completed id takes, and the rate of a trigger with `compact=yes` against one without.

JMSCLIENT_BENCH_IDS=10000000 adds a line for that many ids, which takes minutes.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from uuid import uuid4

from bench_pairs import Ratio, Size
from bench_trigger import Q, flushed, redis_port, trigger

from jmsclient.history import Claim, CommandBatch, Complete, DocumentHistory, open_history
from jmsclient.history.owner import this_process
from jmsclient.history.tokens import new_token

GROUP = 1000
MORE_IDS = int(os.environ.get("JMSCLIENT_BENCH_IDS", "0"))


def fill(history: DocumentHistory, count: int, *, claim: bool) -> None:
    """Complete `count` random UUIDs. A compact entry is the same without a claim, which saves time."""
    key = {"trigger": Q, "source": "uuid", "id": "", "token": ""}
    commands = [Claim(**key, owner=this_process()), Complete(**key)] if claim else [Complete(**key)]
    for start in range(0, count, GROUP):
        ids = [str(uuid4()) for _ in range(min(GROUP, count - start))]
        tokens = [new_token() for _ in ids]
        history.begin([CommandBatch(command, ids, tokens) for command in commands]).replies()


def bytes_per_id(count: int, *, compact: bool) -> Callable[[Size], float]:
    """Return a measurement of the growth of the server's `used_memory` per id."""

    def measure(size: Size) -> float:
        ids, url = count * size.many // Size().many, f"redis://127.0.0.1:{redis_port()}/0?compact={compact}"
        with flushed() as server:
            before = server.info("memory")["used_memory"]
            with open_history(url, namespace="bench", operation_timeout=30) as history:
                fill(history, ids, claim=not compact)
            return max(0, server.info("memory")["used_memory"] - before) / ids

    return measure


def memory(count: int, target: float | None, *, compact: bool = True) -> Ratio:
    name = f"compact: bytes per id at {count:,} ids" + ("" if compact else ", without compact=yes")
    return Ratio(name=name, ours=bytes_per_id(count, compact=compact), target=target, better="lower", unit="bytes", pairs=1)


RATIOS = (
    memory(100_000, None, compact=False),
    memory(100_000, 100),
    memory(1_000_000, 45),
    *([memory(MORE_IDS, 40)] if MORE_IDS else []),
    Ratio(
        name="compact: 32 empty handlers, to full entries",
        ours=trigger(concurrency=32, compact=True),
        theirs=trigger(concurrency=32),
        target=0.65,
    ),
    Ratio(
        name="compact: 32 handlers that wait 5 ms, to full entries",
        ours=trigger(concurrency=32, compact=True, wait=0.005),
        theirs=trigger(concurrency=32, wait=0.005),
        target=0.9,
    ),
)
