"""Tests a worker that freezes in its transaction and resumes after another worker has taken over its message (TR-36, TR-39)."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import psycopg
import pytest

from jmsclient import connect
from jmsclient.history import Complete, SqlHistory
from jmsclient.history.sql.drivers import run
from tests.support.waiting import wait_until

PROGRAM = Path(__file__).with_name("sql_frozen_program.py")


@pytest.mark.rule("TR-36")
@pytest.mark.real
def test_frozen_worker_rolls_back_and_treats_message_as_duplicate(postgresql_url: str, tmp_path: Path) -> None:
    trigger, store, resume_file = f"orders-{uuid4().hex}", tmp_path / "broker.db", tmp_path / "go on"
    with closing(psycopg.connect(postgresql_url)) as database:
        run(database, "CREATE TABLE IF NOT EXISTS booked (name TEXT)")
        database.commit()
    with connect(f"embedded:late?store={store}") as connection:
        connection.create_session().create_producer(trigger).send("one", properties={"uuid": "1"})

    command = [sys.executable, str(PROGRAM), str(store), postgresql_url, trigger, str(resume_file)]
    worker = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        assert worker.stdout is not None
        assert worker.stdout.readline() == "inside\n"
        os.kill(worker.pid, signal.SIGSTOP)
        with SqlHistory(lambda: psycopg.connect(postgresql_url)) as history:
            assert not history.claim(trigger, "1", source="uuid", token="early", take_over=True).claimed  # the lease is still valid
            wait_until(lambda: history.claim(trigger, "1", source="uuid", token="mine", take_over=True).claimed)
            with history.transaction(Complete(trigger=trigger, id="1", source="uuid", token="mine")) as transaction:
                run(transaction.connection, "INSERT INTO booked (name) VALUES (?)", (f"{trigger}/mine",))
        os.kill(worker.pid, signal.SIGCONT)
        resume_file.touch()
        counters = json.loads(worker.communicate(timeout=30)[0])
    finally:
        worker.kill()
        worker.wait()
    assert (counters["lease_lost"], counters["duplicate"], counters["completed"]) == (1, 1, 0)
    with closing(psycopg.connect(postgresql_url)) as database:
        booked = run(database, "SELECT name FROM booked WHERE name LIKE ?", (f"{trigger}/%",)).rows
        database.rollback()
    assert booked == [(f"{trigger}/mine",)]
