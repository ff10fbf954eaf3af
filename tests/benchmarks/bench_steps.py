"""Handlers with one empty step: on PostgreSQL against DBOS's workflows, and on Redis against the same trigger without the step.

DBOS uses the same server, which flushes each commit to disk. Its workflows are called directly, whereas our messages come from an
embedded broker. It needs the extra `bench`.
"""

from __future__ import annotations

import json
import subprocess
import sys
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path

import psycopg
from bench_pairs import BenchmarkSkipped, Ratio, Size
from bench_sql import on_postgresql, on_redis, postgresql_url
from bench_trigger import messages

HANDLERS = 16
DBOS_FORMS = ("threads", "async")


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


RATIOS = (
    Ratio(
        name=f"one step: PostgreSQL, concurrency {HANDLERS}, to DBOS's workflows",
        ours=partial(on_postgresql, concurrency=HANDLERS, fsync="on", has_step=True),
        theirs=lambda size: dbos_rate(fastest_form(size), size),
        target=2.0,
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
)
