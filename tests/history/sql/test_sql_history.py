"""Tests behaviour specific to the SQL history: application-supplied connections and handler transactions (TR-36, TR-49)."""

from __future__ import annotations

import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.orm import Session

from jmsclient import Delivery, Retry, TransientError, Worker
from jmsclient.errors import ConfigurationError, HistoryUnavailableError, LeaseLostError, UnsupportedFeatureError
from jmsclient.events import Event
from jmsclient.history import Complete, HistoryTransaction, SqlHistory, State, open_history
from jmsclient.history.failures import connect_error
from jmsclient.history.sql.drivers import driver_of, run
from jmsclient.history.sql_tables import schema
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.recorded import verbs
from tests.support.servers import mariadb
from tests.support.servers.postgresql import PostgresqlServer
from tests.support.waiting import wait_until

QUEUE = "queue:///orders"
READ_ONLY = {
    "sqlite": ["PRAGMA query_only = ON"],
    "postgresql": ["DO 'BEGIN RAISE read_only_sql_transaction; END'"],
    "mysql": ["SIGNAL SQLSTATE '25006' SET MYSQL_ERRNO = 1792, MESSAGE_TEXT = 'read-only'"],
}
SOURCE_KINDS = [
    "sqlite3",
    "sqlite3-autocommit",
    "sqlalchemy-sqlite",
    *[pytest.param(kind, marks=pytest.mark.real) for kind in ("psycopg", "psycopg-autocommit", "sqlalchemy-psycopg")],
    *[pytest.param(kind, marks=pytest.mark.real) for kind in ("mysql", "sqlalchemy-mysql")],
]


@pytest.fixture(params=SOURCE_KINDS)
def source(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    """Yield an engine or a connect function for a database that has an application table, `count_effects`."""
    file = tmp_path / "shop.db"
    url = request.getfixturevalue("postgresql_url") if "psycopg" in request.param else ""
    mysql_url = request.getfixturevalue("mysql_url") if "mysql" in request.param else ""
    source: Any = {
        "sqlite3": lambda: sqlite3.connect(file),
        "sqlite3-autocommit": lambda: sqlite3.connect(file, isolation_level=None),
        "psycopg": lambda: psycopg.connect(url),
        "psycopg-autocommit": lambda: psycopg.connect(url, autocommit=True),
        "mysql": lambda: mariadb.connect(mysql_url),
    }.get(request.param)
    if request.param == "sqlalchemy-mysql":
        source = mariadb.create_engine(mysql_url)
    elif source is None:
        address = f"sqlite:///{file}" if "sqlite" in request.param else url.replace("postgresql:", "postgresql+psycopg:")
        source = sqlalchemy.create_engine(address)
    with closing(connection(source)) as opened:
        run(opened, "CREATE TABLE IF NOT EXISTS effects (name TEXT)")
        opened.commit()
    yield source
    if hasattr(source, "dispose"):
        source.dispose()


def connection(source: Any) -> Any:
    return source.connect() if hasattr(source, "connect") else source()


def count_effects(source: Any, name: str) -> int:
    with closing(connection(source)) as opened:
        number = run(opened, "SELECT count(*) FROM effects WHERE name = ?", (name,)).rows[0][0]
        opened.rollback()
    return int(number)


def add_effect(connection: Any, name: str) -> None:
    run(connection, "INSERT INTO effects (name) VALUES (?)", (name,))


def add_effect_and_fail(connection: Any, name: str) -> None:
    add_effect(connection, name)
    raise ZeroDivisionError


@pytest.fixture
def history(source: Any) -> Iterator[SqlHistory]:
    with SqlHistory(source, namespace=uuid4().hex) as opened:
        yield opened


# -- Without a trigger ------------------------------------------------------------------------------------------


@pytest.mark.rule("TR-36")
def test_entry_commits_with_the_applications_own_transaction(source: Any, history: SqlHistory) -> None:
    name = uuid4().hex
    claim = history.claim(QUEUE, "1")
    with closing(connection(source)) as app_connection:
        if getattr(app_connection, "autocommit", False) is True or getattr(app_connection, "isolation_level", "") is None:
            run(app_connection, "BEGIN")
        add_effect(app_connection, name)
        history.complete_in(app_connection, QUEUE, "1", token=claim.token)
        run(app_connection, "ROLLBACK") if getattr(app_connection, "autocommit", False) is True else app_connection.rollback()
    assert count_effects(source, name) == 0
    assert history.lookup(QUEUE, "1").state is State.PROCESSING  # type: ignore[union-attr]
    with history.transaction(Complete(trigger=QUEUE, id="1", token=claim.token)) as transaction:
        add_effect(transaction.connection, name)
    assert count_effects(source, name) == 1
    assert history.lookup(QUEUE, "1").state is State.COMPLETED  # type: ignore[union-attr]


@pytest.mark.rule("TR-36")
def test_previous_owner_rolls_back_after_takeover(source: Any, history: SqlHistory) -> None:
    late, winner = uuid4().hex, uuid4().hex
    history.claim(QUEUE, "1", token="late", lease=0.0)
    take_over = history.claim(QUEUE, "1", token="winner", take_over=True)
    assert take_over.claimed
    with (
        pytest.raises(LeaseLostError, match=r"id '1': another owner holds the entry"),
        history.transaction(Complete(trigger=QUEUE, id="1", token="late")) as transaction,
    ):
        add_effect(transaction.connection, late)
    with history.transaction(Complete(trigger=QUEUE, id="1", token="winner")) as transaction:
        add_effect(transaction.connection, winner)
    assert (count_effects(source, late), count_effects(source, winner)) == (0, 1)


@pytest.mark.rule("TR-36")
def test_handler_exception_rolls_back_and_propagates(source: Any, history: SqlHistory) -> None:
    name = uuid4().hex
    history.claim(QUEUE, "1", token="a")
    with (
        pytest.raises(ZeroDivisionError),
        history.transaction(Complete(trigger=QUEUE, id="1", token="a")) as transaction,
    ):
        add_effect_and_fail(transaction.connection, name)
    assert count_effects(source, name) == 0
    assert history.lookup(QUEUE, "1").state is State.PROCESSING  # type: ignore[union-attr]


@pytest.mark.rule("TR-36")
def test_first_use_creates_tables_in_application_transaction(source: Any) -> None:
    with SqlHistory(source, namespace=uuid4().hex) as history, closing(connection(source)) as app_connection:
        history.complete_in(app_connection, QUEUE, "1", token="a")
        app_connection.commit()
        assert history.lookup(QUEUE, "1").state is State.COMPLETED  # type: ignore[union-attr]


@pytest.mark.rule("TR-39")
def test_missing_entry_is_recreated_in_transaction(source: Any, history: SqlHistory) -> None:
    with history.transaction(Complete(trigger=QUEUE, id="1", token="a")):
        pass
    assert history.lookup(QUEUE, "1").state is State.COMPLETED  # type: ignore[union-attr]


def test_entries_persist_across_history_instances(source: Any) -> None:
    namespace = uuid4().hex
    with SqlHistory(source, namespace=namespace) as first:
        first.claim(QUEUE, "1", token="a")
        first.park(QUEUE, "2", token="a", envelope=b"\x00\xff", reason="r")
    with SqlHistory(source, namespace=namespace, create=False) as second:
        assert second.lookup(QUEUE, "1") is not None
        assert [parked.envelope for parked in second.in_doubt()] == [b"\x00\xff"]


@pytest.mark.parametrize("wrong", [None, "sqlite:shop.db", 5])
def test_invalid_connection_source_is_rejected(wrong: Any) -> None:
    with pytest.raises(
        ConfigurationError, match="expected a SQLAlchemy Engine, or a function that returns a sqlite3, psycopg, PyMySQL or"
    ):
        SqlHistory(wrong)


def test_unsupported_connection_type_is_rejected() -> None:
    with SqlHistory(object) as history, pytest.raises(ConfigurationError, match=r"builtins\.object: expected a SQLAlchemy"):
        history.claim(QUEUE, "1")


def test_unreachable_database_raises_history_unavailable(tmp_path: Path) -> None:
    with (
        SqlHistory(lambda: sqlite3.connect(tmp_path / "no" / "shop.db")) as history,
        pytest.raises(HistoryUnavailableError, match="cannot connect to the history's database"),
    ):
        history.claim(QUEUE, "1")


@pytest.mark.parametrize(
    "source",
    [
        lambda: sqlite3.connect(":memory:"),
        lambda: sqlite3.connect(""),
        lambda: sqlite3.connect("file:a-name?mode=memory&cache=shared", uri=True),
        sqlalchemy.create_engine("sqlite:///:memory:"),
        sqlalchemy.create_engine("sqlite://"),
    ],
    ids=["in memory", "temporary", "shared while one is open", "of a thread", "of a thread, short"],
)
def test_private_in_memory_databases_are_rejected_with_advice(source: Any) -> None:
    with SqlHistory(source) as history:
        for _ in range(2):
            with pytest.raises(ConfigurationError, match=r"a separate database.*connect to a file, or use history='memory:'"):
                history.claim(QUEUE, "1")
    with ScriptedBackend() as backend:
        worker = Worker(backend.url, history=SqlHistory(source))
        worker.trigger(QUEUE)(lambda: None)
        with pytest.raises(ConfigurationError, match="a separate database"):
            worker.start()
    if isinstance(source, sqlalchemy.Engine):
        source.dispose()


def test_shared_in_memory_database_is_accepted() -> None:
    def connect() -> sqlite3.Connection:
        return sqlite3.connect("file:another-name?mode=memory&cache=shared", uri=True)

    static = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.StaticPool, connect_args={"check_same_thread": False})
    with closing(connect()):
        for source in (connect, static):
            with SqlHistory(source) as history:
                assert history.claim(QUEUE, "1").claimed
                assert not history.claim(QUEUE, "1").claimed
    static.dispose()


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize("dialect", ["sqlite", pytest.param("postgresql", marks=pytest.mark.real)])
def test_dropped_tables_are_reported_instead_of_recreated(request: pytest.FixtureRequest, tmp_path: Path, dialect: str) -> None:
    """Recreating the tables would hide the data loss, and redelivered messages would silently run as New."""
    schema_name = f"dropped_{uuid4().hex}"
    url = request.getfixturevalue("postgresql_url") if dialect == "postgresql" else ""

    def connect() -> Any:
        if dialect == "sqlite":
            return sqlite3.connect(tmp_path / "shop.db")
        return psycopg.connect(url, options=f"-c search_path={schema_name}")

    def change(*statements: str) -> None:
        with closing(connect()) as app_connection:
            for statement in statements:
                run(app_connection, statement)
            app_connection.commit()

    if dialect == "postgresql":
        change(f"CREATE SCHEMA {schema_name}")
    with SqlHistory(connect) as history:
        history.claim(QUEUE, "1")
        change(*[f"DROP TABLE jmsclient_{name}" for name in ("entries", "parked", "clock")])
        for _ in range(2):
            with pytest.raises(HistoryUnavailableError, match=r"the history tables do not exist: create them .*sql_tables\.schema"):
                history.claim(QUEUE, "1")
        change(*schema(dialect))
        assert history.claim(QUEUE, "1").claimed
    if dialect == "postgresql":
        change(f"DROP SCHEMA {schema_name} CASCADE")


def test_application_can_create_tables_itself(tmp_path: Path) -> None:
    file = tmp_path / "shop.db"
    with SqlHistory(lambda: sqlite3.connect(file), create=False) as history:
        with pytest.raises(HistoryUnavailableError, match="no such table"):
            history.claim(QUEUE, "1")
        with closing(sqlite3.connect(file)) as app_connection:
            for statement in schema("sqlite"):
                app_connection.execute(statement)
            app_connection.commit()
        assert history.claim(QUEUE, "1").claimed


def test_non_sql_history_does_not_support_transactions() -> None:
    with open_history("memory:") as history, pytest.raises(UnsupportedFeatureError, match="use an SqlHistory"):
        history.transaction(None)


@pytest.mark.slow
@pytest.mark.rule("TR-49")
def test_locked_sqlite_database_times_out_after_two_seconds(tmp_path: Path) -> None:
    file = tmp_path / "shop.db"
    with SqlHistory(lambda: sqlite3.connect(file, timeout=60)) as history, closing(sqlite3.connect(file)) as other:
        history.claim(QUEUE, "1")
        other.execute("BEGIN IMMEDIATE")
        started = time.monotonic()
        with pytest.raises(HistoryUnavailableError, match="locked"):
            history.claim(QUEUE, "2")
        assert 1.5 < time.monotonic() - started < 20.0  # the driver would wait for a minute
        other.rollback()
        assert history.claim(QUEUE, "2").claimed


@pytest.mark.rule("TR-49")
@pytest.mark.real
def test_paused_server_times_out_and_works_after_resume(postgresql: PostgresqlServer) -> None:
    with open_history(postgresql.url, namespace=uuid4().hex) as history:
        history.claim(QUEUE, "1", token="a")
        postgresql.pause()
        try:
            started = time.monotonic()
            with pytest.raises(HistoryUnavailableError):
                history.complete(QUEUE, "1", token="a")
            assert time.monotonic() - started < 20.0
        finally:
            postgresql.resume()
        history.complete(QUEUE, "1", token="a")
        assert not history.claim(QUEUE, "1").claimed


@pytest.mark.parametrize("url", ["postgresql://u:s3cret@host:port/db", "postgres://:s3cret@host/db?unheard_of=1"])
def test_invalid_postgresql_url_error_omits_password(url: str) -> None:
    with pytest.raises((ConfigurationError, HistoryUnavailableError)) as raised, open_history(url) as history:
        history.claim(QUEUE, "1")
    assert "s3cret" not in str(raised.value)


# -- With a trigger ------------------------------------------------------------------------------------------


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as scripted:
        yield scripted
        assert scripted.violations == []


@pytest.mark.rule("TR-36")
def test_handler_receives_transaction_by_annotation(backend: ScriptedBackend, source: Any, history: SqlHistory) -> None:
    name = uuid4().hex
    worker = Worker(backend.url, history=history)
    attempts: list[int] = []

    @worker.trigger(QUEUE, retry=Retry(1, first=0))
    def book(body: str, transaction: HistoryTransaction, delivery: Delivery) -> None:
        attempts.append(delivery.attempt)
        add_effect(transaction.connection, f"{name}/{body}")
        if delivery.attempt == 1:
            raise TransientError("once")
        delivery.send("queue:///bills", body)

    with worker:
        (id_,) = backend.deliver(QUEUE, "one")
        wait_until(lambda: Verb.ACCEPT in verbs(backend))
        backend.deliver(QUEUE, "two")
        wait_until(lambda: verbs(backend).count(Verb.ACCEPT) == 2)
        assert history.lookup(QUEUE, id_).state is State.COMPLETED  # type: ignore[union-attr]
    assert attempts == [1, 2, 1, 2]
    assert (count_effects(source, f"{name}/one"), count_effects(source, f"{name}/two")) == (1, 1)
    assert [content.body() for content in backend.waiting("queue:///bills")] == ["one", "two"]


@pytest.mark.rule("TR-36")
@pytest.mark.parametrize("how", ["commit", "rollback"])
@pytest.mark.parametrize("keeps_writing", [False, True])
@pytest.mark.slow_except(3)
def test_handler_that_commits_or_rolls_back_is_dead_lettered(
    backend: ScriptedBackend, source: Any, history: SqlHistory, events: list[Event], how: str, keeps_writing: bool
) -> None:
    """If the message counted as done, the writes that the handler rolled back would be lost silently."""
    name = uuid4().hex
    worker = Worker(backend.url, history=history)
    ran: list[str] = []

    @worker.trigger(QUEUE, error_destination="queue:///errors")
    def book(body: str, transaction: HistoryTransaction) -> None:
        ran.append(body)
        add_effect(transaction.connection, name)
        if getattr(transaction.connection, "isolation_level", "") is None:  # in autocommit mode, sqlite3's commit() does nothing
            run(transaction.connection, how)
        else:
            getattr(transaction.connection, how)()
        if keeps_writing:
            add_effect(transaction.connection, f"{name}/more")

    with worker:
        (id_,) = backend.deliver(QUEUE, "one")
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    assert ran == ["one"]
    (failed,) = (event for event in events if event.name == "handler_failed")
    assert failed.fields["error_type"] == "IllegalStateError"
    assert len(backend.waiting("queue:///errors")) == 1
    entry = history.lookup(QUEUE, id_)
    assert entry is not None
    assert (entry.state, entry.outcome) == (State.COMPLETED, "dead_lettered")
    assert count_effects(source, name) == (how == "commit")


@pytest.mark.rule("TR-36")
@pytest.mark.parametrize(("how", "runs"), [("commit", 1), ("COMMIT", 1), ("rollback", 2), ("SAVEPOINT mine", 2)])
@pytest.mark.slow_except(3)
def test_failed_handler_is_retried_unless_it_has_committed(backend, source, history, how, runs) -> None:
    name, attempts = uuid4().hex, []
    worker = Worker(backend.url, history=history)

    @worker.trigger(QUEUE, retry=Retry(1, first=0), error_destination="queue:///errors")
    def book(body: str, transaction: HistoryTransaction) -> None:
        attempts.append(body)
        add_effect(transaction.connection, name)
        getattr(transaction.connection, how)() if how.islower() else run(transaction.connection, how)
        raise TransientError("the mail server is down")

    with worker:
        backend.deliver(QUEUE, "one")
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    assert (len(attempts), count_effects(source, name)) == (runs, 2 - runs)


@pytest.mark.rule("TR-36")
def test_only_the_transactions_own_connection_can_have_an_outage(source, history) -> None:
    def write_read_only(connection):
        for statement in READ_ONLY[driver_of(connection).database]:
            run(connection, statement)
        add_effect(connection, "refused")

    with closing(connection(source)) as other:
        with pytest.raises(driver_of(other).errors, match=r"(?i)read.?only"), history.transaction(None):
            write_read_only(other)
        if hasattr(other, "invalidate"):
            other.invalidate()  # keeps the read-only connection out of the pool
    with pytest.raises(HistoryUnavailableError, match=r"(?i)read.?only"), history.transaction(None) as transaction:
        write_read_only(transaction.connection)


@pytest.mark.rule("TR-36")
def test_after_commit_fires_only_for_committed_work(backend, tmp_path) -> None:
    engine, announced = sqlalchemy.create_engine(f"sqlite:///{tmp_path / 'shop.db'}"), []
    sqlalchemy.event.listen(engine, "connect", lambda raw, _: raw.execute("PRAGMA foreign_keys = ON"))
    with engine.begin() as setup:
        run(setup, "CREATE TABLE effects (name TEXT PRIMARY KEY, cause REFERENCES effects DEFERRABLE INITIALLY DEFERRED)")

    def announce(name):
        announced.append((name, count_effects(engine, name)))
        raise ConnectionError("the mail server is down")

    with SqlHistory(engine) as history:
        worker = Worker(backend.url, history=history)

        @worker.trigger(QUEUE, error_destination="queue:///errors")
        def book(name: str, session: Session) -> None:
            session.execute(sqlalchemy.text("INSERT INTO effects VALUES (:name, 'valid')"), {"name": name})
            sqlalchemy.event.listen(session, "after_commit", lambda _: announce(name))

        with worker:
            for count, name in enumerate(["invalid", "valid"], 1):
                backend.deliver(QUEUE, name)
                wait_until(lambda count=count: len(backend.settlements) == count)
    engine.dispose()
    assert announced == [("valid", 1)]
    assert [content.body() for content in backend.waiting("queue:///errors")] == ["invalid"]


def test_engine_on_an_unsupported_driver_is_refused_by_name(monkeypatch, tmp_path) -> None:
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path / 'shop.db'}")
    monkeypatch.setattr("jmsclient.history.sql.engine.driver_class", lambda _: None)
    with SqlHistory(engine) as history, pytest.raises(ConfigurationError, match=r"must use one of psycopg, .*, not pysqlite"):
        history.claim(QUEUE, "1")
    assert engine.pool.checkedout() == 0
    engine.dispose()


def test_driver_without_a_private_name_is_refused_when_connecting(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "pymysql", SimpleNamespace(Error=OSError))
    future_connection = type("Connection", (), {"__module__": "pymysql.connections", "query": None, "close": lambda _: None})
    with SqlHistory(future_connection) as history, pytest.raises(ConfigurationError, match=r"version of pymysql .* no '_sock'"):
        history.claim(QUEUE, "1")


@pytest.mark.rule("TR-36")
def test_handler_can_use_savepoints(backend: ScriptedBackend, source: Any, history: SqlHistory) -> None:
    name = uuid4().hex
    worker = Worker(backend.url, history=history)

    @worker.trigger(QUEUE)
    def book(body: str, transaction: HistoryTransaction) -> None:
        add_effect(transaction.connection, name)
        run(transaction.connection, "SAVEPOINT mine")
        add_effect(transaction.connection, f"{name}/not")
        run(transaction.connection, "ROLLBACK TO SAVEPOINT mine")

    with worker:
        (id_,) = backend.deliver(QUEUE, "one")
        wait_until(lambda: verbs(backend) == [Verb.ACCEPT])
    entry = history.lookup(QUEUE, id_)
    assert entry is not None
    assert (entry.state, entry.outcome) == (State.COMPLETED, "done")
    assert (count_effects(source, name), count_effects(source, f"{name}/not")) == (1, 0)


@pytest.mark.rule("TR-36")
def test_abandoned_message_is_processed_as_new(
    backend: ScriptedBackend, source: Any, history: SqlHistory, events: list[Event]
) -> None:
    name = uuid4().hex
    worker = Worker(backend.url, history=history)

    @worker.trigger(QUEUE)
    def book(body: str, transaction: HistoryTransaction) -> None:
        add_effect(transaction.connection, name)

    history.claim(QUEUE, "ID:killed", lease=0.0)
    with worker:
        content = backend_message("ID:killed")
        backend.deliver(QUEUE, content, delivery_count=2)
        wait_until(lambda: Verb.ACCEPT in verbs(backend))
        assert worker.triggers[QUEUE].pipeline.counters.abandoned == 1
    assert count_effects(source, name) == 1
    assert [event.fields["over"] for event in events if event.name == "claimed"] == ["processing"]


def backend_message(id_: str) -> Any:
    from jmsclient.message import MessageKind, PlainContent

    return PlainContent(kind=MessageKind.TEXT, body="one", message_id=id_)


class TakenOverHistory(SqlHistory):
    """Gives each entry to another owner before the handler's transaction begins, as if the worker's lease had expired."""

    @contextmanager
    def transaction(self, completion: Complete | None) -> Iterator[HistoryTransaction]:
        assert completion is not None
        with self._writing() as connection:
            run(connection, "UPDATE jmsclient_entries SET token = 'theirs' WHERE id = ?", (completion.id,))
        with super().transaction(completion) as transaction:
            yield transaction


def test_servers_refusal_of_a_connection_is_shown() -> None:
    class ProgrammingError(Exception):
        sqlstate = "42P05"

    assert "already exists" in str(connect_error(ProgrammingError("prepared statement already exists")))


class FailingCommitHistory(SqlHistory):
    """Simulates a broken connection just before the handler's first commit."""

    def __init__(self, source: Any, **options: Any) -> None:
        super().__init__(source, **options)
        self._runs._complete = self._fail_once

    def _fail_once(self, connection: Any, *_: Any) -> None:
        del self._runs._complete
        raise driver_of(connection).errors[0]("broken")


@pytest.mark.rule("TR-36", "TR-39")
def test_message_that_was_taken_over_is_rolled_back_and_not_acknowledged(
    backend: ScriptedBackend, source: Any, events: list[Event]
) -> None:
    name = uuid4().hex
    with TakenOverHistory(source, namespace=name) as history:
        worker = Worker(backend.url, history=history)

        @worker.trigger(QUEUE, lease=600.0)
        def book(body: str, transaction: HistoryTransaction) -> None:
            add_effect(transaction.connection, name)

        with worker:
            backend.deliver(QUEUE, "one")
            wait_until(lambda: Verb.RETRY in verbs(backend))
            lost = [event for event in events if event.name == "lease_lost"]
            assert lost[0].fields["trigger"] == QUEUE
    assert Verb.ACCEPT not in verbs(backend)
    assert count_effects(source, name) == 0


@pytest.mark.rule("TR-36")
def test_failed_commit_reruns_handler_without_redelivery(backend: ScriptedBackend, source: Any, events: list[Event]) -> None:
    name = uuid4().hex
    with FailingCommitHistory(source, namespace=name) as history:
        worker = Worker(backend.url, history=history)

        @worker.trigger(QUEUE, lease=600.0)
        def book(body: str, transaction: HistoryTransaction) -> None:
            add_effect(transaction.connection, name)

        with worker:
            backend.deliver(QUEUE, "one")
            wait_until(lambda: Verb.ACCEPT in verbs(backend))
    assert verbs(backend) == [Verb.ACCEPT]
    assert count_effects(source, name) == 1
    (not_recorded,) = [event for event in events if event.name == "not_recorded"]
    assert not_recorded.fields["error_type"] == "HistoryUnavailableError"


@pytest.mark.rule("TR-40")
@pytest.mark.real
def test_lease_is_renewed_during_long_postgresql_handler(backend: ScriptedBackend, postgresql_url: str) -> None:
    name = uuid4().hex
    with open_history(postgresql_url, namespace=name) as history:
        assert isinstance(history, SqlHistory)
        worker = Worker(backend.url, history=history)
        alive: list[bool] = []

        @worker.trigger(QUEUE, lease=1.5)
        def book(body: str, delivery: Delivery, transaction: HistoryTransaction) -> None:
            run(transaction.connection, "SELECT 1")
            end = time.monotonic() + 2.0
            while time.monotonic() < end:
                entry = history.lookup(QUEUE, delivery.message.message_id or "")
                alive.append(entry is not None and entry.lease_alive)
                time.sleep(0.05)

        with worker:
            backend.deliver(QUEUE, "one")
            wait_until(lambda: Verb.ACCEPT in verbs(backend))
    assert all(alive)


async def async_handler(body: str, transaction: HistoryTransaction) -> None:
    """Do nothing."""


def sync_handler(body: str, transaction: HistoryTransaction) -> None:
    """Do nothing."""


@pytest.mark.rule("TR-36")
@pytest.mark.parametrize(
    ("function", "history", "message"),
    [
        (sync_handler, "memory:", "its handler takes a HistoryTransaction, which requires history=SqlHistory"),
        (sync_handler, None, "its handler takes a HistoryTransaction, which requires history=SqlHistory"),
        (async_handler, SqlHistory(lambda: sqlite3.connect(":memory:")), "requires a postgresql:// history or SqlHistory"),
    ],
)
def test_trigger_that_cannot_provide_transaction_is_rejected(
    backend: ScriptedBackend, function: Callable[..., Any], history: Any, message: str
) -> None:
    worker = Worker(backend.url, history=history)
    worker.trigger(QUEUE)(function)
    with pytest.raises(ConfigurationError, match=message):
        worker.start()


@pytest.mark.rule("TR-44")
@pytest.mark.slow_except(1)
def test_expired_rows_are_purged_automatically(source: Any, history: SqlHistory) -> None:
    for number in range(20):
        history.claim(QUEUE, str(number), history_ttl=1.0)
    history.claim(QUEUE, "long", history_ttl=600.0)
    history.park(QUEUE, "parked", token="a", envelope=b"x", reason="r")
    assert count_entries(source, history) == 22
    wait_until(lambda: count_entries(source, history) == 2)
    assert history.purge_expired() == 0
    assert history.claim(QUEUE, "0").entry is None


def count_entries(source: Any, history: SqlHistory) -> int:
    with closing(connection(source)) as opened:
        number = run(opened, "SELECT count(*) FROM jmsclient_entries WHERE namespace = ?", (history.namespace,)).rows[0][0]
        opened.rollback()
    return int(number)
