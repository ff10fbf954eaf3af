"""A child process for test_frozen_worker.py. Its handler waits inside the transaction until a given file exists.

Arguments: store, database URL, name of the trigger and its queue, path of that file. The program prints `inside` from the
handler, and the counters as JSON when it exits.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

import psycopg

from jmsclient import Delivery, Worker
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.history.sql.drivers import run


def main(store: str, database: str, trigger: str, resume_file: str) -> None:
    with SqlHistory(lambda: psycopg.connect(database)) as history:
        worker = Worker(f"embedded:late?store={store}", history=history)

        @worker.trigger(trigger, name=trigger, lease=2.0)
        def book(body: str, delivery: Delivery, transaction: HistoryTransaction) -> None:
            run(transaction.connection, "INSERT INTO booked (name) VALUES (?)", (f"{trigger}/late {delivery.fencing_token}",))
            print("inside", flush=True)
            while not Path(resume_file).exists():
                time.sleep(0.01)

        with worker:
            counters = worker.triggers[trigger].pipeline.counters
            end = time.monotonic() + 25
            while time.monotonic() < end and not counters.duplicate:
                time.sleep(0.02)
            print(json.dumps(counters.as_dict()), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
