"""Tests notices, such as worker heartbeats, on every history that processes can share (OP-10)."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from jmsclient import HistoryUnavailableError, Worker, WorkerOptions, connect
from jmsclient.events import Event
from jmsclient.history import DocumentHistory, open_history
from jmsclient.history.sql.store import SqlHistory
from jmsclient.history.sql_tables import schema
from tests.support.history import KINDS
from tests.support.waiting import wait_until


@pytest.mark.rule("OP-10")
@pytest.mark.parametrize("history", KINDS[1:], indirect=True)
def test_notice_can_be_replaced_or_removed_and_expires(history: DocumentHistory) -> None:
    board = history.notices
    for name, text, ttl in (("a", "old", 600), ("a", "1 2 ?%\né", 600), ("b", "x", 600), ("b", "", 0), ("c", "brief", 0.01)):
        board.post("beats", name, text, ttl)
    wait_until(lambda: [(notice.name, notice.text) for notice in board.read("beats")] == [("a", "1 2 ?%\né")])
    assert 0 < board.read("beats")[0].age < 600
    assert (board.read("other"), history.statistics()) == ([], {})
    history.close()
    with pytest.raises(HistoryUnavailableError):
        board.read("beats")


@pytest.mark.rule("OP-10")
def test_notices_are_shared_within_a_namespace_only(shared_url: str) -> None:
    with open_history(shared_url, namespace="noticed") as history:
        history.notices.post("beats", "a", "x", 600)
    for namespace, count in (("noticed", 1), ("unrelated", 0)):
        with open_history(shared_url, namespace=namespace) as other:
            assert len(other.notices.read("beats")) == count


@pytest.mark.rule("OP-10")
def test_older_database_works_without_notices_table_until_created(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.executescript(";".join(statement for statement in schema("sqlite") if "notices" not in statement))
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db"), create=False) as history:
        with pytest.raises(HistoryUnavailableError, match="jmsclient_notices"):
            history.notices.read("beats")
        assert history.claim("book", "1").claimed
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        assert history.notices.read("beats") == []


@pytest.mark.rule("OP-10")
def test_older_sqlite_file_gets_notices_table(tmp_path: Path) -> None:
    with open_history(f"sqlite:{tmp_path / 'old.db'}") as history:
        history.claim("book", "1")
    with closing(sqlite3.connect(tmp_path / "old.db")) as connection:
        connection.execute("DROP TABLE jmsclient_notices")
    with open_history(f"sqlite:{tmp_path / 'old.db'}") as history:
        assert history.notices.read("beats") == []
        assert not history.claim("book", "1").claimed


@pytest.fixture
def redis_without_hgetall(start_redis: Any) -> str:
    server = start_redis()
    server.execute("ACL", "SETUSER", "default", "-hgetall")
    return str(server.url)


@pytest.fixture
def postgresql_without_create(postgresql: Any) -> str:
    import psycopg

    user = f"user_{uuid4().hex}"
    with psycopg.connect(postgresql.url) as connection:
        connection.execute(f"CREATE USER {user}; CREATE SCHEMA {user}; SET search_path = {user}")
        connection.execute(";".join(statement for statement in schema("postgresql") if "notices" not in statement))
        connection.execute(f"GRANT USAGE ON SCHEMA {user} TO {user}; GRANT ALL ON ALL TABLES IN SCHEMA {user} TO {user}")
        connection.execute(f"ALTER USER {user} SET search_path = {user}")
    return str(postgresql.url).replace("test@", f"{user}@")


@pytest.mark.rule("OP-10")
@pytest.mark.real
@pytest.mark.parametrize("store", ["redis_without_hgetall", "postgresql_without_create"])
def test_missing_notice_permissions_disable_only_heartbeat(store: str, request: pytest.FixtureRequest, events: list[Event]) -> None:
    url = f"embedded:{uuid4().hex}?private=yes"
    worker = Worker(url, history=request.getfixturevalue(store), options=WorkerOptions(heartbeat_interval=0.05))
    worker.trigger("orders", name="book")(lambda: None)
    with connect(url) as connection, worker:
        wait_until(lambda: any(event.name == "heartbeat_failed" for event in events))
        connection.create_session().create_producer("orders").send("tea")
        wait_until(lambda: worker.triggers["book"].counters["completed"] == 1)
    assert [event.name for event in events].count("heartbeat_failed") == 1
