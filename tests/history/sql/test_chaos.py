"""Kills a worker repeatedly at random times. Each effect must be committed once, and no message may be In Doubt (TR-36)."""

from __future__ import annotations

import random
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from jmsclient import Message, connect
from jmsclient.exporters.journal_check import JournalCheck
from jmsclient.history import SqlHistory
from jmsclient.history.sql.drivers import run
from tests.history.sql.sql_chaos_program import connect_to
from tests.support.servers.redis import retry_until

PROGRAM = Path(__file__).with_name("sql_chaos_program.py")
MESSAGES, REPEATED, KILLS = 300, 60, 5


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.real)])
def database(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    location = str(tmp_path / "shop.db") if request.param == "sqlite" else str(request.getfixturevalue("postgresql_url"))
    with closing(connect_to(location)) as connection:
        run(connection, "CREATE TABLE IF NOT EXISTS booked (name TEXT)")
        connection.commit()
    return location


@pytest.mark.rule("TR-36")
@pytest.mark.slow
@pytest.mark.timeout(180)
def test_each_effect_is_committed_once_despite_random_kills(database: str, tmp_path: Path) -> None:
    trigger, store, journal = f"orders-{uuid4().hex}", tmp_path / "broker.db", tmp_path / "journal.jsonl"
    names = [str(number) for number in range(MESSAGES)]
    duplicates = random.sample(names, REPEATED)
    with connect(f"embedded:chaos?store={store}") as connection:
        messages = [Message(name, properties={"uuid": name}) for name in (*names, *duplicates)]
        connection.create_session().create_producer(trigger).send_many(messages)

    def booked() -> list[str]:
        with closing(connect_to(database)) as database_connection:
            rows = run(database_connection, "SELECT name FROM booked WHERE name LIKE ?", (f"{trigger}/%",)).rows
            database_connection.rollback()
        return [name.partition("/")[2] for (name,) in rows]

    for kill in range(KILLS + 1):
        command = [sys.executable, str(PROGRAM), str(store), database, trigger, str(journal)]
        worker = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        assert worker.stdout is not None
        try:
            assert worker.stdout.readline() == b"running\n", worker.stderr.read() if worker.stderr else b""
            if kill < KILLS:
                goal = MESSAGES * (kill + 1) // (KILLS + 2)
                retry_until(lambda goal=goal: len(booked()) >= goal, timeout=60.0)
                time.sleep(random.uniform(0.0, 0.02))
                worker.send_signal(signal.SIGKILL)
            else:
                retry_until(lambda: len(set(booked())) == MESSAGES, timeout=60.0)
                retry_until(lambda: is_journal_idle(journal), timeout=30.0)
                worker.send_signal(signal.SIGKILL)
        finally:
            worker.kill()
            worker.communicate()

    assert Counter(booked()) == dict.fromkeys(names, 1)
    with SqlHistory(lambda: connect_to(database)) as history:
        assert history.in_doubt(trigger) == []
    with connect(f"embedded:chaos?store={store}") as connection:
        assert connection.create_session().create_consumer(trigger).receive_no_wait() is None
    check = JournalCheck()
    check.read(journal.read_text(encoding="utf-8").splitlines())
    report = check.report()
    assert [database_connection for database_connection in report.findings if database_connection.certain] == []
    assert report.runs == KILLS + 1


def is_journal_idle(journal: Path) -> bool:
    """Return whether the journal has been unchanged for two seconds, which indicates that the queue is empty."""
    return time.time() - journal.stat().st_mtime > 2.0
