"""Cancelling a delayed message by its uuid."""

import asyncio
import math
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from uuid import UUID, uuid4

import psycopg
import pytest
import sqlalchemy
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from jmsclient import ConfigurationError, Delivery, Message, Queue, UnsupportedFeatureError, Worker
from jmsclient.cli.main import main
from jmsclient.history import Complete, HistoryTransaction, SqlHistory
from jmsclient.history.outbox import APPLICATION, LATEST_DUE, OutboxStore
from jmsclient.history.sql import outbox as sql_outbox
from jmsclient.outbox import Outbox
from jmsclient.outbox.records import new_content, read, to_record, uuid_search

pytestmark = pytest.mark.rule("TR-81")
DAY = 86400
SERVERS = [pytest.param(name, marks=pytest.mark.real) for name in ("postgresql_url", "mysql_url")]


def engine(url, create=sqlalchemy.create_engine, mysql="pymysql", postgresql="psycopg", **settings):
    url = url.replace("sqlite:", "sqlite:///").replace("postgresql:", f"postgresql+{postgresql}:")
    return create(url.replace("mysql:", f"mysql+{mysql}:"), poolclass=sqlalchemy.NullPool, **settings)


def delay(history, *uuids, trigger="remind", seconds=DAY, body="x"):
    options = ({"delivery_delay": seconds, "properties": {"uuid": uuid}} for uuid in uuids)
    outgoing = [to_record(Queue("reminders"), new_content(Queue("reminders"), body, each), "key") for each in options]
    history.exchange([Complete(trigger=trigger, id=uuid4().hex, token="t", outgoing=outgoing)])


def delayed_uuids(store):
    messages = (message for trigger in store.triggers() for message in store.delayed(trigger, 100))
    return sorted(str(read(message.envelope).properties()["uuid"]) for message in messages)


@pytest.fixture
def shared_outbox(request):
    url = request.getfixturevalue(request.param)
    with Outbox(url, namespace=f"{uuid4().hex} é%") as outbox:
        outbox.create_tables()
        yield url, outbox


def test_store_cancels_only_the_delayed_messages_with_the_uuid(history, monkeypatch):
    monkeypatch.setattr("jmsclient.history.redis.outbox.BATCH_MESSAGES", 2)
    store, odd = history.outbox, 'é "%_\\\n'
    assert not store.cancel(uuid_search("a"))
    delay(history, "a", "A", "ab", 7, 77, odd)
    delay(history, "a", "b", "c", "d", trigger="other é", seconds=math.inf, body='{"uuid":"A"}')
    assert [store.cancel(uuid_search(uuid)) for uuid in ("A", "a", "a", "7", odd, "%", "c")] == [1, 1, 0, 1, 1, 0, 1]
    assert delayed_uuids(store) == ["77", "ab", "b", "d"]
    store.release_due("remind", time.time() + 2 * DAY)
    assert [store.cancel(uuid_search(uuid)) for uuid in ("ab", "b", "d")] == [False, True, True]
    assert (store.triggers(), store.backlog("remind")[0].waiting) == (["remind"], 2)


def test_message_is_either_cancelled_or_released(history):
    store, uuids = history.outbox, [f"m{number}" for number in range(8)]
    with ThreadPoolExecutor(2) as pool:
        cancelled = 0
        for uuid in uuids:
            delay(history, uuid)
            cancel, release = pool.submit(store.cancel, uuid_search(uuid)), pool.submit(store.release_due, "remind", LATEST_DUE)
            assert cancel.result() + release.result() == 1
            cancelled += cancel.result()
    assert sum(backlog.waiting for backlog in store.backlog("remind")) == len(uuids) - cancelled


def test_custom_store_without_the_call_says_so():
    with pytest.raises(UnsupportedFeatureError, match="str cannot cancel a delayed message"):
        OutboxStore.cancel("a store", uuid_search("a"))


@pytest.mark.parametrize("shared_outbox", ["database_url", *SERVERS], indirect=True)
@pytest.mark.parametrize("kind", ["driver", "session"])
def test_cancel_commits_with_the_transaction_and_stays_in_its_namespace(shared_outbox, kind):
    url, outbox = shared_outbox
    with closing(engine(url).raw_connection() if kind == "driver" else Session(engine(url))) as opened:
        connection = opened.driver_connection if kind == "driver" else opened
        uuid = outbox.send("reminders", "x", connection=connection, delivery_delay=DAY)
        at_once = outbox.send("reminders", "x", connection=connection)
        connection.commit()
        assert not Outbox(namespace="other").cancel(uuid, connection=connection)
        assert not outbox.cancel(at_once, connection=connection)
        assert outbox.cancel(uuid, connection=connection)
        connection.rollback()
        assert delayed_uuids(outbox.store) == [uuid]
        assert outbox.cancel(UUID(uuid), connection=connection)
        connection.commit()
    assert [(backlog.waiting, backlog.delayed) for backlog in outbox.backlog()] == [(1, 0)]


@pytest.mark.parametrize("shared_outbox", SERVERS, indirect=True)
@pytest.mark.parametrize(("end", "released"), [("commit", 0), ("rollback", 2)])
@pytest.mark.parametrize("is_first", [False, True], ids=["later cancellations", "first cancellation"])
def test_relay_skips_only_the_messages_of_open_cancellations(shared_outbox, end, released, is_first):
    url, outbox = shared_outbox
    with engine(url).connect() as first, engine(url).connect() as second:
        uuids = [outbox.send("reminders", "x", connection=first, delivery_delay=DAY) for _ in range(3)]
        if not is_first:  # on MySQL, a namespace's first cancellation inserts a lock row, for which the others wait
            assert outbox.cancel(outbox.send("reminders", "x", connection=first, delivery_delay=DAY), connection=first)
        first.commit()
        assert outbox.cancel(uuids[0], connection=first)
        assert outbox.cancel(uuids[1], connection=first if is_first else second)
        assert outbox.store.release_due(APPLICATION, LATEST_DUE) == 1
        for connection in (first, second):
            getattr(connection, end)()
        assert outbox.store.release_due(APPLICATION, LATEST_DUE) == released


@pytest.mark.parametrize("shared_outbox", SERVERS, indirect=True)
@pytest.mark.parametrize("level", ["AUTOCOMMIT", "READ COMMITTED"])
def test_cancel_is_too_late_once_a_relay_has_read_the_message(shared_outbox, level, monkeypatch):
    url, outbox = shared_outbox
    with engine(url, isolation_level=level).connect() as connection, ThreadPoolExecutor(1) as pool:
        uuid, cancels = outbox.send("reminders", "x", connection=connection, delivery_delay=DAY), []
        connection.commit()

        def cancel_before_delete(driver, statement, *arguments, run=sql_outbox._run_indexed):
            if statement.startswith("DELETE"):
                cancels.append(pool.submit(outbox.cancel, uuid, connection=connection))
                wait(cancels, 0.2)
            return run(driver, statement, *arguments)

        monkeypatch.setattr(sql_outbox, "_run_indexed", cancel_before_delete)
        assert (outbox.store.release_due(APPLICATION, LATEST_DUE), cancels[0].result()) == (1, False)


@pytest.mark.real
@pytest.mark.parametrize(
    ("shared_outbox", "driver"),
    [("postgresql_url", None), ("postgresql_url", "asyncpg"), ("mysql_url", "aiomysql")],
    indirect=["shared_outbox"],
)
def test_cancel_commits_with_an_async_transaction(shared_outbox, driver):
    url, outbox = shared_outbox

    async def cancel():
        if driver is None:
            connection = await psycopg.AsyncConnection.connect(url, row_factory=psycopg.rows.dict_row)
        else:
            connection = AsyncSession(engine(url, create_async_engine, driver, driver))
        uuid = await outbox.send_async("reminders", "x", connection=connection, delivery_delay=DAY)
        with pytest.raises(ConfigurationError, match="cancel_async"):
            outbox.cancel(uuid, connection=connection)
        results = []
        for end in (connection.commit, connection.rollback, connection.commit):
            await end()
            results.append(await outbox.cancel_async(uuid, connection=connection))
        await connection.close()
        return results

    assert asyncio.run(cancel()) == [True, True, False]
    assert outbox.backlog() == []


@pytest.mark.parametrize("uuid", ["", None, 7, b"a"])
def test_invalid_uuid_is_refused(outbox, database, uuid):
    with pytest.raises(ConfigurationError, match="uuid="):
        outbox.cancel(uuid, connection=database)


def test_command_reports_each_uuid(outbox, database, database_url, capsys):
    with database:
        delayed, waiting = (outbox.send("reminders", "x", connection=database, delivery_delay=seconds) for seconds in (DAY, None))
    assert main(["outbox", "cancel", delayed, "--history", database_url, "--namespace", "other"]) == 1
    assert "other namespaces have" in capsys.readouterr().err
    assert main(["outbox", "cancel", waiting, delayed, "--history", database_url]) == 1
    late, cancelled = capsys.readouterr().out.splitlines()
    assert late.startswith(f"{waiting} not cancelled: it is too late")
    assert cancelled == f"{delayed} cancelled"


@pytest.mark.parametrize("kind", ["blocking", "async", "transaction"])
@pytest.mark.slow_except(1)
def test_handler_cancels_by_the_uuid_that_its_send_returned(jms, tmp_path, kind):
    worker, uuids, results = Worker(history="memory:"), [], []

    @worker.trigger("orders", outbox=True)
    async def remind(message: Message, delivery: Delivery):
        queued = delivery.send("reminders", message, delivery_delay=DAY)
        uuids.append(queued.uuid)
        return queued

    def blocking(uuid: str, delivery: Delivery):
        results.append(delivery.cancel_delayed(uuid))

    async def awaiting(uuid: str, delivery: Delivery):
        results.append(await delivery.cancel_delayed_async(uuid))

    def failing_once(uuid: str, delivery: Delivery, _: HistoryTransaction):
        cancelled = delivery.cancel_delayed(uuid)
        if delivery.attempt == 1:
            raise ConnectionRefusedError("rolls the cancellation back")
        results.append(cancelled)

    worker.trigger("payments", outbox=True, retry=1)({"blocking": blocking, "async": awaiting, "transaction": failing_once}[kind])
    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db")) as history:
        jms.run(worker, history=history)
        jms.send("orders", "paid", properties={"uuid": "mine"})
        jms.send("orders", "unpaid")
        jms.settled()
        for _ in range(2):
            jms.send("payments", uuids[0])
        jms.settled()
        assert (uuids[0], results) == ("mine", [True, False])
        assert delayed_uuids(history.outbox) == uuids[1:]
        jms.clock.advance(DAY)
        assert jms.receive("reminders").properties["uuid"] == uuids[1]
        jms.stop()


def test_handler_without_an_outbox_cannot_cancel():
    delivery = Delivery.of("x")
    assert delivery.send("reminders", "x", delivery_delay=DAY).uuid is None
    with pytest.raises(ConfigurationError, match="outbox=True"):
        delivery.cancel_delayed("a")
