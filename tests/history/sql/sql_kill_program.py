"""A child process for test_kill.py. It runs a worker whose handler writes to the history's database.

The program kills itself with SIGKILL at the given step of a delivery. If it survives, it prints the trigger's counters as JSON.

Arguments: store, database (a path or a URL), name of the trigger and its queue, step.
"""

from __future__ import annotations

import json
import os
import signal
import sqlite3
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg

from jmsclient import Worker
from jmsclient.history import Claim, Complete, HistoryTransaction, Reply, SqlHistory
from jmsclient.history.commands import Command
from jmsclient.history.sql.drivers import run
from jmsclient.options import WorkerOptions

LEASE = 0.4


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


class DyingHistory(SqlHistory):
    """A history that kills the process at the point named by `step`."""

    step = "never"

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        claims = any(isinstance(command, Claim) for command in commands)
        if claims and self.step == "before_claim":
            die()
        replies = super().exchange(commands)
        if claims and self.step == "after_claim":
            die()
        return replies

    @contextmanager
    def transaction(self, completion: Complete | None) -> Iterator[HistoryTransaction]:
        with super().transaction(completion) as transaction:
            yield transaction
        if self.step == "after_commit":
            die()

    def die_between_completion_and_commit(self) -> None:
        complete, self._source.direct_commits = self._runs._complete, False
        self._runs._complete = lambda *arguments: complete(*arguments) or die()


def connect_to(database: str) -> Any:
    return psycopg.connect(database) if database.startswith("postgresql") else sqlite3.connect(database)


def main(store: str, database: str, trigger: str, step: str) -> None:
    history = DyingHistory(lambda: connect_to(database))
    history.step = step
    if step == "before_commit":
        history.die_between_completion_and_commit()
    options = WorkerOptions(journal=Path(store).with_name("journal.jsonl"))
    worker = Worker(f"embedded:kill?store={store}", history=history, options=options)

    @worker.trigger(trigger, name=trigger, lease=LEASE)
    def book(body: str, transaction: HistoryTransaction) -> None:
        run(transaction.connection, "INSERT INTO booked (name) VALUES (?)", (f"{trigger}/{body}",))
        if step == "after_effect":
            die()

    with worker:
        counters = worker.triggers[trigger].pipeline.counters
        end = time.monotonic() + 30
        while time.monotonic() < end and not (counters.completed or counters.duplicate or counters.parked):
            time.sleep(0.02)
        time.sleep(0.1)  # gives an unexpected second delivery time to show in the counters
        result = counters.as_dict()
    history.close()
    print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
