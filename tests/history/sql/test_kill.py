"""Kills a worker after each step of a delivery (claim, handler, completion, commit), on SQLite and PostgreSQL (TR-36, TR-37).

The history shares the handler's transaction, so the effect must be committed once and no message may be In Doubt.
"""

from __future__ import annotations

import json
import signal
import subprocess
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from jmsclient import connect
from jmsclient.exporters.journal_check import JournalCheck
from jmsclient.history import SqlHistory
from jmsclient.history.sql.drivers import run
from tests.history.sql.sql_kill_program import connect_to
from tests.support.fork_server import run_python

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("sql_kill_program.py")

# Maps the step at which the first worker is killed to the expected counters of the second worker.
EXPECTED = {
    "before_claim": {"completed": 1},
    "after_claim": {"completed": 1, "abandoned": 1},
    "after_effect": {"completed": 1, "abandoned": 1},
    "before_commit": {"completed": 1, "abandoned": 1},
    "after_commit": {"duplicate": 1},
}


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.real)])
def database(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    location = str(tmp_path / "shop.db") if request.param == "sqlite" else str(request.getfixturevalue("postgresql_url"))
    with closing(connect_to(location)) as connection:
        run(connection, "CREATE TABLE IF NOT EXISTS booked (name TEXT)")
        connection.commit()
    return location


def run_worker(store: Path, database: str, trigger: str, step: str) -> subprocess.CompletedProcess[str]:
    return run_python(str(PROGRAM), str(store), database, trigger, step)


@pytest.mark.rule("TR-36")
@pytest.mark.parametrize("step", EXPECTED)
def test_kill_at_any_step_commits_effect_exactly_once(step: str, database: str, tmp_path: Path) -> None:
    trigger = f"orders-{uuid4().hex}"  # unique, because the tests share a server
    store = tmp_path / "broker.db"
    with connect(f"embedded:kill?store={store}") as connection:
        connection.create_session().create_producer(trigger).send("one", properties={"uuid": uuid4().hex})

    killed = run_worker(store, database, trigger, step)
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    second = run_worker(store, database, trigger, "never")
    assert second.returncode == 0, second.stderr
    counters = json.loads(second.stdout)
    nonzero = {
        name: counters[name] for name in ("completed", "abandoned", "duplicate", "in_doubt", "parked", "failed") if counters[name]
    }
    assert nonzero == EXPECTED[step]

    with closing(connect_to(database)) as connection:
        assert run(connection, "SELECT count(*) FROM booked WHERE name = ?", (f"{trigger}/one",)).rows[0][0] == 1
        connection.rollback()
    with SqlHistory(lambda: connect_to(database)) as history:
        assert history.in_doubt(trigger) == []
    with connect(f"embedded:kill?store={store}") as connection:  # the queue must be empty
        assert connection.create_session().create_consumer(trigger).receive_no_wait() is None
    check = JournalCheck()
    check.read((tmp_path / "journal.jsonl").read_text(encoding="utf-8").splitlines())
    assert check.report().findings == []
