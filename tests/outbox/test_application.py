"""`Outbox.send` in the transactions of real database libraries."""

import asyncio
import sqlite3
from contextlib import closing
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from jmsclient import ConfigurationError, MessageFormatError
from jmsclient.history import SqlHistory
from jmsclient.outbox import Outbox, schema


def engine(url, create=sqlalchemy.create_engine):
    url = url.replace("sqlite:", "sqlite:///").replace("postgresql:", "postgresql+psycopg:")
    return create(url, poolclass=sqlalchemy.NullPool)


BLOCKING = {
    "driver": lambda url: sqlite3.connect(url.removeprefix("sqlite:")) if url.startswith("sqlite") else psycopg.connect(url),
    "connection": lambda url: engine(url).connect(),
    "session": lambda url: Session(engine(url)),
}
ASYNC = {
    "driver": psycopg.AsyncConnection.connect,
    "connection": lambda url: engine(url, create_async_engine).connect(),
    "session": lambda url: AsyncSession(engine(url, create_async_engine)).__aenter__(),
}


@pytest.mark.parametrize("fixture", ["database_url", pytest.param("postgresql_url", marks=pytest.mark.real)])
@pytest.mark.parametrize("kind", BLOCKING)
def test_only_committed_messages_are_sent(request, fixture, kind, broker, receive):
    url = request.getfixturevalue(fixture)
    with Outbox(url, namespace=uuid4().hex) as outbox, closing(BLOCKING[kind](url)) as connection:
        with outbox.relay(broker):
            outbox.send("orders", "rolled back", connection=connection)
            connection.rollback()
            uuid = outbox.send("orders", {"id": 7}, connection=connection, key="a\0\n", priority=8, correlation_id="c")
            connection.commit()
        assert outbox.backlog() == []
    [message] = receive("orders", 1)
    assert (message.body, message.properties["uuid"], message.priority, message.correlation_id) == ({"id": 7}, uuid, 8, "c")


@pytest.mark.real
@pytest.mark.parametrize("kind", ASYNC)
def test_only_committed_messages_of_async_transactions_are_sent(postgresql_url, kind, broker, receive):
    async def write():
        connection = await ASYNC[kind](postgresql_url)
        with pytest.raises(ConfigurationError, match="send_async"):
            outbox.send("orders", "wrong call", connection=connection)
        await outbox.send_async("orders", "rolled back", connection=connection)
        await connection.rollback()
        await outbox.send_async("orders", b"\0\xff", connection=connection, properties={"uuid": "mine"})
        await connection.commit()
        await connection.close()

    with Outbox(postgresql_url, namespace=uuid4().hex) as outbox, outbox.relay(broker):
        asyncio.run(write())
    assert [(message.body, message.properties["uuid"]) for message in receive("orders", 1)] == [(b"\0\xff", "mine")]


@pytest.mark.real
def test_transaction_that_commits_late_is_not_skipped(postgresql_url, broker, receive):
    with Outbox(postgresql_url, namespace=uuid4().hex) as outbox, outbox.relay(broker):
        with psycopg.connect(postgresql_url) as slow:
            with psycopg.connect(postgresql_url) as fast:
                for body, connection in (("a", fast), ("late", slow), ("b", fast)):
                    outbox.send("orders", body, connection=connection)
            assert [message.body for message in receive("orders", 2)] == ["a", "b"]
        assert receive("orders", 1)[0].body == "late"


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"destination": ""}, ConfigurationError),
        ({"body": object()}, MessageFormatError),
        ({"priority": 10}, ConfigurationError),
        ({"prority": 1}, TypeError),
        ({"connection": None}, ConfigurationError),
        ({"connection": engine("sqlite:")}, ConfigurationError),
    ],
)
def test_bad_input_stores_nothing(outbox, database, arguments, error):
    with database, pytest.raises(error):
        outbox.send(**{"destination": "orders", "body": "x", "connection": database} | arguments)
    assert outbox.backlog() == []


def test_missing_tables_error_suggests_migration(database, tmp_path, broker):
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        history.statistics()
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db"), create=False) as history:
        outbox = Outbox(history)
        for call in (outbox.relay(broker).start, lambda: outbox.send("orders", "x", connection=database)):
            with pytest.raises(ConfigurationError, match="migration"):
                call()
        database.executescript(";".join(schema("sqlite")))
        with database:
            Outbox().send("orders", "x", connection=database)
        assert outbox.backlog()[0].waiting == 1


@pytest.mark.real
def test_async_send_copies_its_body_at_the_call(postgresql_url, broker, receive):
    async def write():
        async with await psycopg.AsyncConnection.connect(postgresql_url) as connection:
            row, sends = {}, []
            for row["id"] in (1, 2):
                sends.append(outbox.send_async("orders", row, connection=connection))
            for send in sends:
                await send

    with Outbox(postgresql_url, namespace=uuid4().hex) as outbox, outbox.relay(broker):
        asyncio.run(write())
    assert [message.body for message in receive("orders", 2)] == [{"id": 1}, {"id": 2}]


def test_missing_table_is_recognized_in_a_psycopg2_error(tmp_path):
    """SQLAlchemy wraps psycopg2's error, which has `pgcode` instead of `sqlstate`."""

    class UndefinedTableError(sqlite3.ProgrammingError):
        pgcode = "42P01"

    def fail(*_):
        raise UndefinedTableError('relation "jmsclient_outbox" does not exist')

    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path / 'shop.db'}", poolclass=sqlalchemy.NullPool)
    sqlalchemy.event.listen(engine, "do_execute", fail)
    with engine.connect() as connection, pytest.raises(ConfigurationError, match="migration"):
        Outbox().send("orders", "x", connection=connection)
