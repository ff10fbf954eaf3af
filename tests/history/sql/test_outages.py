"""Tests that a database outage in a handler dead-letters no message (TR-36), and that a worker limits its connections."""

import threading
from contextlib import ExitStack, suppress
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.orm import Session

from jmsclient import Worker, connect
from jmsclient.history import HistoryTransaction, SqlHistory, open_history
from jmsclient.history.sql import sources
from jmsclient.history.sql.drivers import driver_of, run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.real

DISCONNECT = "SELECT pg_terminate_backend(pg_backend_pid())"


def raising(condition):
    return lambda connection: run(connection, f"DO 'BEGIN RAISE {condition}; END'")


def disconnect(connection):
    run(connection, DISCONNECT)


def disconnect_in_the_orm(connection):
    if connection is driver_of(connection).raw:
        disconnect(connection)
    with Session(connection) as session:
        session.execute(sqlalchemy.text(DISCONNECT))


def wrapping(action, *, keeps_cause):
    def wrapped(connection):
        cause = None
        try:
            action(connection)
        except Exception as error:
            cause = error
        raise ExceptionGroup("booking failed", [cause]) if keeps_cause else LookupError("booking failed")

    return wrapped


def swallowing(action):
    def swallowed(connection):
        with suppress(Exception):
            action(connection)

    return swallowed


# Each case is (action of the handler's first call, error type of the dead letter).
FIRST_CALLS = {
    "disconnected": (disconnect, None),
    "disconnected in the ORM": (disconnect_in_the_orm, None),
    "disconnected, replaced": (wrapping(disconnect, keeps_cause=False), None),
    "disconnected, swallowed": (swallowing(disconnect), None),
    "read-only": (raising("read_only_sql_transaction"), None),
    "disk full, wrapped": (wrapping(raising("disk_full"), keeps_cause=True), None),
    "own error": (wrapping(raising("unique_violation"), keeps_cause=False), "LookupError"),
    "own error, swallowed": (swallowing(raising("unique_violation")), "IllegalStateError"),
    "hides the tables": (lambda connection: run(connection, "SET LOCAL search_path = tenant"), "IllegalStateError"),
    "changes its role": (lambda connection: run(connection, "SET LOCAL ROLE pg_monitor"), "IllegalStateError"),
    "closes": (lambda connection: connection.close(), "IllegalStateError"),
    "closes the driver's connection": (lambda connection: driver_of(connection).raw.close(), "IllegalStateError"),
}


@pytest.mark.parametrize("source", ["url", "engine"])
def test_message_is_dead_lettered_only_if_the_error_is_the_handlers_own(postgresql_url, source):
    url, calls, namespace = f"embedded:{uuid4().hex}", [], uuid4().hex
    engine = sqlalchemy.create_engine(postgresql_url.replace("postgresql:", "postgresql+psycopg:"))
    history = SqlHistory(engine, namespace=namespace) if source == "engine" else open_history(postgresql_url, namespace=namespace)
    worker = Worker(url, history=history)

    @worker.trigger("orders", concurrency=4)
    def book(name: str, transaction: HistoryTransaction):
        calls.append(name)
        if calls.count(name) == 1:
            FIRST_CALLS[name][0](transaction.connection)

    with connect(url) as connection, history, worker:
        for name in FIRST_CALLS:
            connection.send("orders", name)
        wait_until(lambda: history.statistics() == {"completed": len(FIRST_CALLS)})
        worker.stop()
        consumer = connection.create_session().create_consumer("DLQ")
        dead = {
            message.body: message.properties["JMS_jmsclient_error_type"] for message in iter(lambda: consumer.receive(0.2), None)
        }
    engine.dispose()
    assert dead == {name: error for name, (_, error) in FIRST_CALLS.items() if error}
    assert {name: calls.count(name) for name in calls} == {name: 1 if name in dead else 2 for name in FIRST_CALLS}


def test_connections_are_closed_after_a_burst(postgresql_url, monkeypatch):
    monkeypatch.setattr(sources, "IDLE_TIMEOUT", 1.0)
    name = uuid4().hex
    history = SqlHistory(lambda: psycopg.connect(postgresql_url, application_name=name))
    with history, psycopg.connect(postgresql_url, autocommit=True) as admin:

        def count():
            return admin.execute("SELECT count(*) FROM pg_stat_activity WHERE application_name ^@ %s", [name]).fetchone()[0]

        with ExitStack() as burst:
            for _ in range(10):
                burst.enter_context(history.transaction(None))
            assert count() >= 10
        wait_until(lambda: history.statistics() is not None and count() == 1)
        wait_until(lambda: count() == 0)


def test_handlers_wait_while_the_server_has_no_free_connection(postgresql_url, events):
    url, name, attempts, proceed = f"embedded:{uuid4().hex}", f"t{uuid4().hex}", [], threading.Event()
    with psycopg.connect(postgresql_url, autocommit=True) as admin:
        admin.execute(f"CREATE ROLE {name} LOGIN CONNECTION LIMIT 4; CREATE SCHEMA AUTHORIZATION {name}")
    history = SqlHistory(lambda: psycopg.connect(postgresql_url, user=name, options=f"-c search_path={name}"))
    worker = Worker(url, history=history)

    @worker.trigger("orders", concurrency=12)
    def book(number: str, transaction: HistoryTransaction):
        attempts.append(number)
        proceed.wait(30)

    with connect(url) as connection, history, worker:
        for number in range(12):
            connection.send("orders", str(number))
        wait_until(lambda: any(event.name == "connections_exhausted" for event in events))
        assert history.statistics()  # the history keeps a connection for itself
        proceed.set()
        wait_until(lambda: history.statistics() == {"completed": 12})
    assert len(attempts) == 12
    names = [event.name for event in events]
    assert (names.count("connections_exhausted"), names.count("not_recorded")) == (1, 0)
