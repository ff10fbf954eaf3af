"""Handlers with empty steps: against DBOS's workflows, the same trigger without a step, and release 0.18.0. Also long ledgers.

DBOS uses the same server, which flushes each commit to disk. Its workflows are called directly, whereas our messages come from an
embedded broker. It needs the extra `bench`.
"""

from __future__ import annotations

import atexit
import json
import os
import subprocess
import sys
import tempfile
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import psycopg
from bench_against import CommitError, extract_library
from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_sql import _mariadb, on_postgresql, on_redis, postgresql_url
from bench_trigger import flushed, messages, redis_port

HANDLERS = 16
DBOS_FORMS = ("threads", "async")
RELEASE, RELEASE_COMMIT = "0.18.0", "8677fca9"
HISTORIES = {
    "Redis": lambda: flushed().close() or f"redis://127.0.0.1:{redis_port()}/0",
    "PostgreSQL": lambda: postgresql_url("on"),
    "MariaDB": _mariadb,
}
SHAPES = {
    "one step, 64 async handlers": ({"handlers": 64, "is_async": True}, 1.4),
    "three steps, 16 handlers": ({"handlers": 16, "steps": 3}, 1.4),
    "one step, 1 handler": ({"handlers": 1}, 0.95),
    "one step, 16 handlers": ({"handlers": 16}, 0.95),
}
"""The worker of each row, and its target against the release. Beside a thread that computes, each target is 0.95."""
BACKGROUND_TRIPS = 0.2
"""The allowance per message for the worker's polls and heartbeats."""


def dbos_rate(form: str, size: Size) -> float:
    """Measure DBOS on empty tables, in a process of its own because its state is global."""
    if find_spec("dbos") is None:
        raise BenchmarkSkipped("DBOS is not installed: .venv/bin/pip install -e '.[bench]'")
    with psycopg.connect(postgresql_url("on"), autocommit=True) as database:
        database.execute("DROP SCHEMA IF EXISTS dbos CASCADE")
    job = {"form": form, "database": postgresql_url("on"), "concurrency": HANDLERS, "number": messages(size)}
    return float(subprocess.check_output([sys.executable, Path(__file__).with_name("dbos_workflows.py"), json.dumps(job)]))


@cache
def fastest_form(size: Size) -> str:
    rates = {form: dbos_rate(form, size) for form in DBOS_FORMS}
    print(", ".join(f"DBOS with {form} {value:.0f}/s" for form, value in rates.items()), file=sys.stderr)
    return max(rates, key=rates.get)


@cache
def worker_process(is_release: bool) -> subprocess.Popen[str]:
    environment = dict(os.environ)
    if is_release:
        folder = tempfile.TemporaryDirectory(prefix="bench-steps-")
        atexit.register(folder.cleanup)
        try:
            extract_library(RELEASE_COMMIT, Path(folder.name))
        except CommitError as error:
            raise BenchmarkSkipped(str(error)) from error
        environment["PYTHONPATH"] = os.pathsep.join((folder.name, str(Path(folder.name, "backends"))))
    command = [sys.executable, Path(__file__).with_name("step_workers.py")]
    process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    atexit.register(process.communicate)
    return process


def per_message(meter: str, history: str, size: Size, *, divisor: int, is_release: bool = False, **job: Any) -> float:
    """Return one of the meters of `step_workers.py`, for the usual number of messages over `divisor`."""
    job |= {"url": HISTORIES[history](), "number": max(2, messages(size) // divisor)}
    process = worker_process(is_release)
    print(json.dumps(job), file=process.stdin, flush=True)
    return json.loads(process.stdout.readline())[meter]


def rate(history: str, size: Size, **job: Any) -> float:
    divisor = job.get("steps", 1) * (8 if job["handlers"] == 1 else 1) * (20 if job["is_busy"] else 1)
    return 1 / per_message("seconds", history, size, divisor=divisor, **job)


RATIOS = (
    Ratio(
        name=f"one step: PostgreSQL, concurrency {HANDLERS}, to DBOS's workflows",
        ours=partial(on_postgresql, concurrency=HANDLERS, fsync="on", has_step=True),
        theirs=lambda size: dbos_rate(fastest_form(size), size),
        target=2.8,
        pairs=3,
    ),
    *(
        Ratio(
            name=f"one step: Redis, concurrency {concurrency}, to the same without a step",
            ours=partial(on_redis, concurrency=concurrency, has_step=True),
            theirs=partial(on_redis, concurrency=concurrency),
            pairs=3,
        )
        for concurrency in (1, HANDLERS)
    ),
    *(
        Ratio(
            name=f"steps: {history}, {shape}{', beside a thread that computes' if is_busy else ''}, to {RELEASE}",
            ours=partial(rate, history, is_busy=is_busy, **job),
            theirs=partial(rate, history, is_busy=is_busy, is_release=True, **job),
            target=0.95 if is_busy else target,
            pairs=3,
        )
        for history in ("Redis", "PostgreSQL")
        for shape, (job, target) in SHAPES.items()
        for is_busy in (False, True)
    ),
    *(
        Ratio(
            name=f"steps: {history}, round trips of a serial message with one step",
            ours=partial(per_message, "trips", history, divisor=8),
            target=trips + BACKGROUND_TRIPS,
            better="lower",
            unit="round trips",
            pairs=1,
        )
        for history, trips in (("PostgreSQL", 4), ("MariaDB", 12))
    ),
    *(
        Ratio(
            name=f"steps: {history}, the {meter} of 320 results of {size:,} bytes, to those of 32",
            ours=partial(per_message, meter, history, divisor=2000, steps=320, result_bytes=size),
            theirs=partial(per_message, meter, history, divisor=200, steps=32, result_bytes=size),
            target=12.0,
            better="lower",
            unit=meter,
            pairs=3 if meter == "seconds" else 1,
        )
        for history in ("Redis", "PostgreSQL")
        for size in (0, 4000)
        for meter in ("seconds", "bytes")
    ),
)
