"""Tests handlers whose transactions PostgreSQL ends: after a conflict (TR-57), or because they are idle for too long (TR-49)."""

import asyncio
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from jmsclient import ConnectionLostError, RequestTimeoutError, Retry, Worker, connect
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.history.sql.dialect import dialect_of
from jmsclient.history.sql.drivers import driver_of, run
from jmsclient.options import TRANSIENT_ERRORS
from jmsclient.trigger.policies import history_failures
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

SETTING = "idle_in_transaction_session_timeout"
RETRY = Retry(2, first=0.001)
RERUNS = 4
ENGINES = [("psycopg", False), ("psycopg2", False), ("psycopg", True), ("asyncpg", True)]
TABLES = """
    CREATE TABLE bookings (name text PRIMARY KEY, error text);
    CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE USING ERRCODE = NEW.error; END';
    CREATE TRIGGER fail BEFORE INSERT ON bookings FOR EACH ROW WHEN (NEW.error IS NOT NULL) EXECUTE FUNCTION fail()"""


class Base(DeclarativeBase):
    pass


class Booking(Base):
    """A row whose insertion fails with the SQLSTATE in `error`, if it has one."""

    __tablename__ = "bookings"
    name: Mapped[str] = mapped_column(primary_key=True)
    error: Mapped[str | None]


class Bank:
    """Runs a handler in the schema of a new database user."""

    def __init__(self, url, admin):
        self.admin = admin
        self.user = f"t{uuid4().hex}"
        self.runs = Counter()
        self._url = sqlalchemy.make_url(url).set(username=self.user)
        self._source = lambda: psycopg.connect(url, user=self.user)
        admin.execute(f"CREATE ROLE {self.user} LOGIN; CREATE SCHEMA AUTHORIZATION {self.user}")
        admin.execute(f"ALTER ROLE {self.user} SET search_path = {self.user}")
        with self._source() as connection:
            connection.execute(TABLES)

    def limit_idle_time(self, limit):
        self.admin.execute(f"ALTER ROLE {self.user} SET {SETTING} = '{limit}'")

    def use_engine(self, driver, is_async):
        create = create_async_engine if is_async else sqlalchemy.create_engine
        self._source = create(self._url.set(drivername=f"postgresql+{driver}"), poolclass=sqlalchemy.NullPool)

    def count(self, name):
        self.runs[name] += 1
        return self.runs[name]

    def booked(self):
        return {name for (name,) in self.admin.execute(f"SELECT name FROM {self.user}.bookings")}

    def wait_for_end(self, process):
        wait_until(lambda: not self.admin.execute("SELECT 1 FROM pg_stat_activity WHERE pid = %s", [process]).fetchall())

    def outlast(self, connection):
        """Stay idle until the server ends the transaction. Only this transaction has the limit, because it is very short."""
        self.wait_for_end(run(connection, f"SELECT pg_backend_pid(), set_config('{SETTING}', '1', true)").rows[0][0])

    def process(self, handler, names, *, queue="in", persistent=True, **settings):
        """Run the handler until each message is booked or dead-lettered, and return the dead letters' reasons by name."""
        url, dead = f"embedded:{self.user}", {}
        with connect(url) as connection, SqlHistory(self._source) as history:
            worker = Worker(url, history=history)
            worker.trigger(queue, **settings)(handler)
            for name in names:
                connection.send("in", name, persistent=persistent)
            consumer = connection.create_session().create_consumer("DLQ")

            def is_finished():
                if (letter := consumer.receive(0.02)) is not None:
                    dead[letter.body] = letter.properties["JMS_jmsclient_reason"]
                return self.booked() | dead.keys() == set(names)

            with worker:
                wait_until(is_finished)
        assert self.booked() == set(names) - dead.keys()
        return dead


@pytest.fixture
def bank(postgresql_url, monkeypatch):
    monkeypatch.setattr(history_failures, "MAX_RERUNS", RERUNS)
    monkeypatch.setattr(history_failures, "MAX_RERUN_DELAY", 0.001)
    with psycopg.connect(postgresql_url, autocommit=True) as admin:
        yield Bank(postgresql_url, admin)


def insert(transaction, name, error=None):
    run(transaction.connection, "INSERT INTO bookings VALUES (?, ?)", (name, error))


READ_AHEAD = {"queue": "in?readAheadAllowed=YES", "persistent": False, "non_persistent": "read_ahead"}


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize(("driver", "is_async"), ENGINES)
def test_conflict_in_a_statement_or_the_last_flush_is_retried(bank, driver, is_async):
    def book(name: str, session: Session):
        error, moment = name.split()
        session.add(Booking(name=name, error=error if bank.count(name) == 1 else None))
        if moment == "statement":
            session.flush()

    async def book_async(name: str, session: AsyncSession):
        await session.run_sync(lambda inner: book(name, inner))

    bank.use_engine(driver, is_async)
    conflicts = ["40001 statement", "40001 flush", "40P01 statement", "40P01 flush"]
    dead = bank.process(book_async if is_async else book, [*conflicts, "40003 flush"], retry=RETRY)
    assert dead == {"40003 flush": "handler_failed"}
    assert bank.runs == dict.fromkeys(conflicts, 2) | {"40003 flush": 1}


@pytest.mark.rule("TR-57")
@pytest.mark.parametrize(
    ("settings", "runs", "text"),
    [
        ({"retry": RETRY}, 3, "its 2 retries are exhausted"),
        ({"retry": replace(RETRY, times=1), **READ_AHEAD}, 2, "its 1 retry is exhausted"),
        ({"retry": RETRY, **READ_AHEAD, "non_persistent": "bypass"}, 3, "its 2 retries are exhausted"),
        ({"retry": replace(RETRY, on=TRANSIENT_ERRORS)}, 1, "DeadlockDetected is not retried"),
        ({"retry": 0, "on_retry_failure": "suspend"}, 1, "failed: DeadlockDetected"),
        ({"on_retry_failure": "suspend"}, 1, "failed: DeadlockDetected"),
    ],
)
def test_conflict_is_retried_only_by_a_retry_without_on(bank, caplog, settings, runs, text):
    def book(name: str, transaction: HistoryTransaction):
        bank.count(name)
        insert(transaction, name, "40P01")

    assert bank.process(book, ["a"], **settings) == {"a": "handler_failed"}
    assert bank.runs == {"a": runs}
    assert text in caplog.text


@pytest.mark.rule("TR-57")
def test_conflict_is_not_retried_without_the_historys_transaction(bank):
    def book(name: str):
        bank.count(name)
        raise psycopg.errors.DeadlockDetected

    assert (bank.process(book, ["a"], retry=RETRY), bank.runs) == ({"a": "handler_failed"}, {"a": 1})


@pytest.mark.rule("TR-57")
def test_conflict_is_not_retried_with_an_unknown_outcome_or_another_error(bank):
    def book(name: str, transaction: HistoryTransaction):
        bank.count(name)
        if name == "committed":
            transaction.connection.commit()
        try:
            insert(transaction, name, "40P01")
        except psycopg.Error as error:
            if name == "group":
                raise ExceptionGroup("tasks", [error, KeyError()]) from error
            if name == "unknown":
                raise LookupError from ExceptionGroup("tasks", [error, RequestTimeoutError("no reply")])
            raise LookupError from (None if name == "replaced" else error)

    runs = {"committed": 1, "group": 1, "unknown": 1, "replaced": 1, "wrapped": 3}
    bank.process(book, runs, retry=RETRY)
    assert bank.runs == runs


@pytest.mark.rule("TR-57")
def test_conflicting_batch_splits_before_any_retry(bank):
    calls = []

    def book(names: list[str], transaction: HistoryTransaction):
        calls.append("".join(names))
        for name in names:
            insert(transaction, name, "40P01" if name == "b" and bank.count(name) <= 3 else None)

    assert bank.process(book, "ab", retry=RETRY, batch=2, batch_wait=30) == {}
    assert calls == ["ab", "a", "b", "b", "b"]


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize(("driver", "is_async"), ENGINES)
def test_handler_that_always_outlasts_the_idle_limit_is_dead_lettered(bank, caplog, monkeypatch, driver, is_async):
    process = sqlalchemy.text("SELECT pg_backend_pid()")

    def finish(session, name):
        if name != "commit":
            session.add(Booking(name=name))
        if name == "statement":
            session.flush()
        if name == "swallowed":
            with suppress(Exception):
                session.flush()

    def book(name: str, session: Session):
        backend = session.scalar(process)
        time.sleep(0.3)  # the whole limit, because the server has started to count before the worker
        bank.wait_for_end(backend)
        finish(session, name)

    async def book_async(name: str, session: AsyncSession):
        backend = await session.scalar(process)
        await asyncio.sleep(0.3)
        await asyncio.to_thread(bank.wait_for_end, backend)
        await session.run_sync(finish, name)

    monkeypatch.setattr(history_failures, "MAX_RERUNS", 1)
    bank.limit_idle_time("300ms")
    bank.use_engine(driver, is_async)
    names = ["statement", "flush", "commit", "swallowed"]
    assert bank.process(book_async if is_async else book, names, concurrency=4) == dict.fromkeys(names, "history_refused")
    assert any("in a transaction that failed" in line and SETTING in line for line in caplog.messages)


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("settings", [{}, READ_AHEAD, {"persistent": False, "non_persistent": "bypass"}])
def test_idle_limit_dead_letters_only_the_slow_message_of_a_batch(bank, caplog, monkeypatch, settings):
    def book(names: list[str], transaction: HistoryTransaction):
        for name in names:
            bank.count(name)
            insert(transaction, name)
        if "slow" in names:
            bank.outlast(transaction.connection)

    # Report a limit like that of `outlast`, because libpq drops an error that arrives together with the previous result.
    monkeypatch.setattr("jmsclient.history.sql.postgresql.dialect.PostgresqlDialect.idle_limit", lambda *_: 1e-6)
    assert bank.process(book, ["slow", "quick"], batch=2, batch_wait=0.1, **settings) == {"slow": "history_refused"}
    assert bank.runs["slow"] == RERUNS + 1
    assert SETTING in next(line for line in caplog.messages if "in a transaction that failed" in line)


@pytest.mark.rule("TR-49")
def test_reported_idle_timeout_counts_only_if_the_handlers_connection_is_lost(bank):
    def book(name: str, transaction: HistoryTransaction):
        if name == "own limit":
            bank.outlast(transaction.connection)
            with suppress(psycopg.Error):
                insert(transaction, name)
        raise psycopg.errors.IdleInTransactionSessionTimeout

    expected = {"own limit": "history_refused", "second database": "handler_failed"}
    assert bank.process(book, expected) == expected


@pytest.mark.rule("TR-49")
def test_outages_dead_letter_nothing_under_an_idle_limit(bank):
    def book(name: str, transaction: HistoryTransaction):
        number = bank.count(name)
        if number > RERUNS + 1:
            insert(transaction, name)
        elif name == "broker":
            bank.outlast(transaction.connection)
            try:
                insert(transaction, name)
            finally:
                raise ConnectionLostError("the broker is down")
        elif name == "then idle once" and number > RERUNS:
            bank.outlast(transaction.connection)
        else:
            with suppress(psycopg.Error):
                run(transaction.connection, "SELECT pg_terminate_backend(pg_backend_pid())")

    bank.limit_idle_time("1min")
    assert bank.process(book, ["database", "broker", "then idle once"], concurrency=3) == {}


@pytest.mark.parametrize(
    ("setting", "seconds"), [("0", 0), ("30500ms", 30.5), ("90s", 90), ("2min", 120), ("1h", 3600), ("1d", 86400)]
)
def test_idle_limit_is_read_in_any_unit(postgresql_url, setting, seconds):
    with psycopg.connect(postgresql_url, options=f"-c {SETTING}={setting}") as connection:
        assert dialect_of(connection).idle_limit(driver_of(connection)) == seconds
