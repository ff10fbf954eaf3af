"""A worker program for the chaos tests. It consumes a queue until it is killed.

The arguments are the provider URL, the queue, the history URL, the trigger name, the journal path and the target of the handler's
effects. That target is a file or a PostgreSQL URL. With PostgreSQL, the handler writes in the history's transaction.

The program reads these environment variables:

- CHAOS_PACE is the average run time of a handler, in seconds.
- CHAOS_SETTINGS holds additional trigger settings as JSON.
- CHAOS_OUT names a queue to which the handler sends each body.
- CHAOS_AHEAD is the offset of this process's wall clock, in seconds.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time

from jmsclient import Delivery, Worker
from jmsclient.history import HistoryTransaction
from jmsclient.history.registry import open_history
from jmsclient.history.sql.drivers import run
from jmsclient.options import WorkerOptions

PACE = float(os.environ.get("CHAOS_PACE", "0.005"))
SETTINGS = json.loads(os.environ.get("CHAOS_SETTINGS", "{}"))
OUT = os.environ.get("CHAOS_OUT")
CLOCK_OFFSET = float(os.environ.get("CHAOS_AHEAD", "0"))
MAX_RUN_TIME = 600.0


def skew_wall_clock(offset: float) -> None:
    """Shift this process's wall clock by `offset` seconds.

    Monotonic clocks are unchanged, because clock skew does not affect them.
    """
    real_time, real_time_ns = time.time, time.time_ns
    time.time = lambda: real_time() + offset
    time.time_ns = lambda: real_time_ns() + int(offset * 1e9)


def main(url: str, queue: str, history_url: str, trigger: str, journal: str, effects: str) -> None:
    if CLOCK_OFFSET:
        skew_wall_clock(CLOCK_OFFSET)
    history = open_history(history_url)
    worker = Worker(url, history=history, grace=5.0, options=WorkerOptions(journal=journal))
    settings = {"name": trigger, "lease": 1.0, "concurrency": 4, **SETTINGS}

    if effects.startswith("postgresql"):

        @worker.trigger(queue, **settings)
        def book(body: str, transaction: HistoryTransaction) -> None:
            run(transaction.connection, "INSERT INTO booked (name) VALUES (?)", (f"{trigger}/{body}",))
            time.sleep(random.uniform(0.0, 2 * PACE))

    else:
        file = os.open(effects, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

        @worker.trigger(queue, **settings)
        def note(body: str, delivery: Delivery) -> None:
            time.sleep(random.uniform(0.0, PACE))
            os.write(file, f"{body}\n".encode())
            if OUT:
                delivery.send(OUT, body)
            time.sleep(random.uniform(0.0, PACE))

    with worker:
        print("running", flush=True)
        worker.wait(MAX_RUN_TIME)


if __name__ == "__main__":
    main(*sys.argv[1:])
