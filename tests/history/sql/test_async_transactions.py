"""Tests `async def` handlers in a history transaction, on every async driver (TR-36, TR-49).

These tests mostly wait, so each runs on all its drivers at once.
"""

import asyncio
import functools
import inspect
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy
import uvloop
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, create_async_engine

from jmsclient import Delivery, IllegalStateError, Message, Retry, TransientError, Worker
from jmsclient.history import HistoryTransaction, SqlHistory, State, open_history
from jmsclient.outbox import Outbox
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from tests.support.environment import unavailable
from tests.support.recorded import named, verbs
from tests.support.servers import mariadb
from tests.support.servers.firewall import Firewall
from tests.support.waiting import TIMEOUT, async_wait_until, wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("TR-36")]

QUEUE, INVOICES, ERRORS = "queue:///orders", "queue:///invoices", "queue:///errors"
ENGINES = ("psycopg", "asyncpg", "aiomysql")
DRIVERS = ("url", *ENGINES)
SHORT = 1.0
"""The operation timeout and the lease of tests that wait for a time limit."""
LONGER_THAN_ALL_LIMITS = 4.5


class Shop:
    """A table of orders, a history behind a firewall, and a worker."""

    def __init__(self, driver, url, stack, operation_timeout=TIMEOUT, **engine_options):
        self.driver, self.direct_url, self.table = driver, url, f"orders_{uuid4().hex}"
        self.backend, self.firewall = stack.enter_context(ScriptedBackend()), stack.enter_context(Firewall(url))
        self.execute(f"CREATE TABLE {self.table} (name VARCHAR(20))")
        options = {"namespace": self.table, "operation_timeout": operation_timeout}
        if driver == "url":
            history = open_history(self.firewall.url, **options)
        else:
            self.engine = create_async_engine(self.firewall.url.replace(":", f"+{driver}:", 1), **engine_options)
            history = SqlHistory(self.engine, **options)
        self.history = stack.enter_context(history)
        self.worker = Worker(self.backend.url, history=history)
        self.calls = []

    def trigger(self, **settings):
        return self.worker.trigger(QUEUE, error_destination=ERRORS, **settings)

    def execute(self, statement):
        if self.driver == "aiomysql":
            return mariadb.execute(self.direct_url, statement)
        with closing(psycopg.connect(self.direct_url, autocommit=True)) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    async def query(self, connection, statement):
        return await connection.execute(statement if self.driver == "url" else sqlalchemy.text(statement))

    async def book(self, connection, order):
        self.calls.append(order)
        await self.query(connection, f"INSERT INTO {self.table} VALUES ('{order}')")

    async def sleep(self, connection, seconds):
        await self.query(connection, f"SELECT {'sleep' if self.driver == 'aiomysql' else 'pg_sleep'}({seconds})")

    @property
    def booked(self):
        return sorted(name for (name,) in self.execute(f"SELECT name FROM {self.table}"))

    def deliver(self, *orders):
        self.backend.deliver(QUEUE, [Message(order, properties={"uuid": order}) for order in orders])

    def process(self, *orders):
        self.deliver(*orders)
        with self.worker:
            wait_until(lambda: len(self.backend.settlements) >= len(orders))

    def sent(self, queue):
        return [content.body() for content in self.backend.waiting(queue)]

    def dead_letter_properties(self):
        [content] = self.backend.waiting(ERRORS)
        return str(content.properties())


@pytest.fixture
def urls(postgresql_url, mysql_url):
    return dict.fromkeys(DRIVERS, postgresql_url) | {"aiomysql": mysql_url}


def on(drivers, **options):
    """Turn a function that takes a `Shop` into a test that runs on these drivers at once."""

    def decorate(scenario):
        def run(driver, url, fixtures):
            try:
                with ExitStack() as stack:
                    scenario(Shop(driver, url, stack, **options), **fixtures)
            except BaseException as error:
                error.add_note(f"driver: {driver}")
                raise

        @functools.wraps(scenario)
        def test(urls, **fixtures):
            with ThreadPoolExecutor(len(drivers)) as pool:
                for future in [pool.submit(run, driver, urls[driver], fixtures) for driver in drivers]:
                    future.result()

        shop, *others = inspect.signature(scenario).parameters.values()
        test.__signature__ = inspect.Signature([shop.replace(name="urls"), *others])
        return test

    return decorate


@on(DRIVERS)
def test_work_commits_with_its_entry_and_a_failure_leaves_nothing(shop):
    @shop.trigger(concurrency=2, outbox=True)
    async def book(order: str, transaction: HistoryTransaction, delivery: Delivery):
        assert isinstance(transaction.connection, psycopg.AsyncConnection if shop.driver == "url" else AsyncConnection)
        await shop.book(transaction.connection, order)
        delivery.send(INVOICES, order)
        if order == "b":
            raise ValueError("no such article")

    shop.deliver("a", "b", "c")
    with shop.worker:
        wait_until(lambda: len(shop.backend.settlements) == 3 and len(shop.sent(INVOICES)) == 2)
        shop.deliver("a")
        wait_until(lambda: len(shop.backend.settlements) == 4)
    assert (shop.booked, sorted(shop.sent(INVOICES)), shop.sent(ERRORS)) == (["a", "c"], ["a", "c"], ["b"])
    assert sorted(shop.calls) == ["a", "b", "c"]


@on(DRIVERS)
def test_ids_with_quotes_and_placeholders_stay_apart(shop):
    ids = ["'", "''", "\\", "\\'", "%s", "?", "$1", ";", "a\0b", "é"]

    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, str(ids.index(order)))

    shop.process(*ids, *ids)
    assert shop.booked == [str(number) for number in range(len(ids))]


@on(DRIVERS)
def test_batch_commits_without_its_failed_message(shop):
    @shop.trigger(batch=3, batch_wait=TIMEOUT)
    async def book(orders: list[str], transaction: HistoryTransaction):
        for order in orders:
            await shop.book(transaction.connection, order)
        if "b" in orders:
            raise ValueError("no such article")

    shop.process("a", "b", "c")
    assert (shop.booked, shop.sent(ERRORS)) == (["a", "c"], ["b"])


@on(DRIVERS)
def test_handler_that_commits_fails(shop):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        await transaction.connection.commit()

    shop.process("a")
    assert "committed or rolled back" in shop.dead_letter_properties()
    assert shop.calls == ["a"]


@on(DRIVERS)
def test_failed_handler_is_retried_after_its_own_rollback_but_not_after_its_own_commit(shop):
    @shop.trigger(retry=Retry(1, first=0))
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        await (shop.query(transaction.connection, order) if order == "COMMIT" else getattr(transaction.connection, order)())
        raise TransientError("the mail server is down")

    shop.process("commit", "COMMIT", "rollback")
    assert (sorted(shop.calls), shop.booked) == (["COMMIT", "commit", "rollback", "rollback"], ["COMMIT", "commit"])


@pytest.mark.parametrize("stops", [False, True])
@on(DRIVERS)
def test_handler_that_is_cancelled_after_its_own_commit_does_not_run_again(shop, stops):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        await transaction.connection.commit()
        tasks.append(asyncio.current_task())
        await asyncio.sleep(TIMEOUT)

    tasks = []
    shop.deliver("a")
    with shop.worker:
        wait_until(lambda: tasks)
        if stops:
            shop.worker.stop(0.0)
        else:
            tasks[0].get_loop().call_soon_threadsafe(tasks[0].cancel)
            wait_until(lambda: shop.backend.settlements)
    assert "committed or rolled back" in shop.dead_letter_properties()
    assert shop.booked == ["a"]


@on(DRIVERS)
def test_handler_that_catches_its_own_statement_timeout_is_told_so(shop):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        with suppress(TimeoutError):
            await asyncio.wait_for(shop.sleep(transaction.connection, 5), 0.2)

    shop.process("a")
    assert (shop.calls, shop.booked) == (["a"], [])
    assert "timeout" in shop.dead_letter_properties()
    assert "committed" not in shop.dead_letter_properties()


@on(ENGINES)
def test_session_does_not_reconnect_after_a_cancelled_statement(shop):
    @shop.trigger()
    async def book(order: str, session: AsyncSession):
        connection = await session.connection()
        with suppress(TimeoutError):
            await asyncio.wait_for(shop.sleep(session, 5), 0.2)
        await connection.rollback()
        await shop.book(connection, order)
        await connection.commit()

    shop.process("a")
    assert (shop.calls, shop.booked) == (["a"], [])
    assert "cancelled a statement" in shop.dead_letter_properties()


@on(ENGINES)
def test_session_events_surround_the_real_commit(shop):
    order_type, seen = order_class(shop), []

    @shop.trigger()
    async def book(order: str, session: AsyncSession, delivery: Delivery):
        def after_commit(_):
            seen.append(shop.booked)
            delivery.send(INVOICES, order)

        await shop.book(session, order)
        sqlalchemy.event.listen(session.sync_session, "before_commit", lambda _: session.add(order_type("audit")))
        sqlalchemy.event.listen(session.sync_session, "after_commit", after_commit)

    shop.process("a")
    assert (seen, shop.sent(INVOICES)) == ([["a", "audit"]], ["a"])


@on(ENGINES)
def test_transaction_stays_on_the_handlers_loop_and_its_commit_outlasts_a_cancellation_of_all_tasks(shop):
    threads = set()

    def cancel_all_tasks(connection):
        if connection.info.pop("is_handlers", False):
            threads.add(threading.current_thread())
            for task in asyncio.all_tasks():
                task.cancel()

    sqlalchemy.event.listen(shop.engine.sync_engine, "commit", cancel_all_tasks)

    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        threads.add(threading.current_thread())
        transaction.connection.info["is_handlers"] = True
        await shop.book(transaction.connection, order)

    shop.process("a")
    assert (shop.calls, shop.booked, verbs(shop.backend), len(threads)) == (["a"], ["a"], [Verb.ACCEPT], 1)


@on(DRIVERS)
def test_handler_that_closes_the_connection_fails_and_leaves_nothing(shop):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        if order == "a":
            await transaction.connection.close()

    shop.process("a", "b")
    assert (shop.calls, shop.booked, shop.sent(ERRORS)) == (["a", "b"], ["b"], ["a"])


@on(DRIVERS)
def test_connection_of_an_earlier_call_refuses_statements(shop):
    connections = []

    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        for earlier in connections:
            with pytest.raises((IllegalStateError, sqlalchemy.exc.ResourceClosedError)):
                await shop.book(earlier, "late")
        connections.append(transaction.connection)
        await shop.book(transaction.connection, order)

    shop.process("a", "b")
    assert shop.booked == ["a", "b"]


@on(ENGINES, isolation_level="AUTOCOMMIT")
def test_autocommit_engine_still_rolls_back(shop):
    @shop.trigger()
    async def book(order: str, session: AsyncSession):
        await shop.book(session, order)
        assert order == "b"

    shop.process("a", "b")
    assert shop.booked == ["b"]


@on(ENGINES, isolation_level="SERIALIZABLE")
def test_transaction_has_the_engines_isolation_level(shop):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, await transaction.connection.get_isolation_level())

    shop.process("a")
    assert shop.booked == ["SERIALIZABLE"]


def order_class(shop):
    class Order:
        def __init__(self, name):
            self.name = name

    table = sqlalchemy.Table(shop.table, sqlalchemy.MetaData(), sqlalchemy.Column("name", sqlalchemy.String, primary_key=True))
    sqlalchemy.orm.registry().map_imperatively(Order, table)
    return Order


@on(ENGINES)
def test_session_is_flushed_and_its_commit_and_rollback_stay_inside_the_transaction(shop):
    order_type = order_class(shop)

    @shop.trigger()
    async def book(order: str, session: AsyncSession):
        session.add(order_type(f"{order} committed"))
        await session.commit()
        session.add(order_type(f"{order} rolled back"))
        await session.flush()
        await session.rollback()
        assert shop.booked == []
        session.add(order_type(f"{order} pending"))
        assert order == "b"

    shop.process("a", "b")
    assert (shop.booked, shop.sent(ERRORS)) == (["b committed", "b pending"], ["a"])


@on(["aiomysql"])
def test_deadlock_at_a_flush_is_an_outage_on_mysql(shop):
    order_type, both_locked = order_class(shop), asyncio.Barrier(2)
    shop.execute(f"ALTER TABLE {shop.table} ADD PRIMARY KEY (name)")

    @shop.trigger(concurrency=2)
    async def book(order: str, session: AsyncSession):
        is_first_run = order not in shop.calls
        await shop.book(session, order)
        if is_first_run:
            await both_locked.wait()
            session.add(other := order_type("b" if order == "a" else "a"))
            await session.flush()
            await session.delete(other)

    shop.process("a", "b")
    assert (len(shop.calls), shop.booked, shop.sent(ERRORS)) == (3, ["a", "b"], [])


@on(ENGINES)
def test_batch_shares_one_session(shop):
    order_type = order_class(shop)

    @shop.trigger(batch=3, batch_wait=TIMEOUT)
    async def book(session: AsyncSession, orders: list[str]):
        session.add_all(map(order_type, orders))

    shop.process("a", "b" * 30, "c")
    assert (shop.booked, shop.sent(ERRORS)) == (["a", "c"], ["b" * 30])


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@on(ENGINES)
def test_application_shares_its_engine_and_sends_through_the_outbox(shop, run):
    outbox = Outbox(shop.engine, namespace=shop.table)
    worker = Worker(shop.backend.url, history=shop.history, outbox=outbox)

    @worker.trigger(QUEUE)
    async def book(order: str, session: AsyncSession):
        await shop.book(session, order)

    async def main():
        outbox.create_tables()
        async with worker:
            for order in "abc":
                async with AsyncSession(shop.engine) as session:
                    await outbox.send_async(QUEUE, order, connection=session)
                    await (session.rollback() if order == "b" else session.commit())
            await async_wait_until(lambda: shop.sent(QUEUE) == ["a", "c"] or len(shop.calls) == 2)
            shop.deliver("d")
            await async_wait_until(lambda: "d" in shop.booked)
        await shop.engine.dispose()

    with outbox:
        run(main())
    assert "b" not in shop.booked + shop.sent(QUEUE)


@on(ENGINES, pool_size=2, max_overflow=0, pool_timeout=0.05)
def test_handlers_wait_for_a_free_connection(shop):
    running, peaks = set(), []

    @shop.trigger(concurrency=8)
    async def book(order: str, session: AsyncSession):
        running.add(order)
        peaks.append(len(running))
        await shop.book(session, order)
        await asyncio.sleep(0.2)
        running.remove(order)

    shop.process(*"abcdefgh")
    assert shop.booked == sorted(shop.calls) == list("abcdefgh")
    assert max(peaks) <= 2


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("driver", ["url", "asyncpg"])
def test_handlers_wait_while_the_server_has_no_free_connection(postgresql_url, driver, events):
    role = f"limited_{uuid4().hex}"
    with psycopg.connect(postgresql_url, autocommit=True) as connection:
        connection.execute(f"CREATE ROLE {role} LOGIN PASSWORD 'secret' CONNECTION LIMIT 6")
        connection.execute(f"CREATE DATABASE {role} OWNER {role}")
    server = urlsplit(postgresql_url).netloc.rpartition("@")[2]
    with ExitStack() as stack:
        shop = Shop(driver, f"postgresql://{role}:secret@{server}/{role}", stack, operation_timeout=3 * SHORT)

        @shop.trigger(concurrency=8)
        async def book(order: str, transaction: HistoryTransaction):
            await shop.book(transaction.connection, order)
            await async_wait_until(lambda: named(events, "connections_exhausted"))

        shop.process(*"abcdefgh")
        shop.history.close()
        assert shop.booked == sorted(shop.calls) == list("abcdefgh")
    assert len(named(events, "connections_exhausted")) == 1


@on(ENGINES, pool_size=1, max_overflow=0)
def test_stop_ends_the_wait_for_a_connection(shop):
    @shop.trigger(concurrency=2)
    async def book(order: str, session: AsyncSession):
        await shop.book(session, order)
        await asyncio.sleep(TIMEOUT)

    shop.deliver("a", "b")
    with shop.worker:
        wait_until(lambda: shop.calls and shop.history.statistics() == {"processing": 2})
        shop.worker.stop(0.0)
    assert (len(shop.calls), shop.booked, shop.sent(ERRORS)) == (1, [], [])


@on(DRIVERS)
def test_task_that_outlives_a_failed_handler_leaves_nothing(shop):
    tasks = []

    async def keep_booking(connection):
        with suppress(Exception):
            while True:
                await shop.book(connection, "late")

    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        if order == "a":
            tasks.append(asyncio.create_task(keep_booking(transaction.connection)))
            await async_wait_until(lambda: len(shop.calls) > 1)
            raise ValueError("no such article")
        await shop.book(transaction.connection, order)
        await asyncio.wait(tasks)

    shop.process("a", "b")
    assert (shop.booked, shop.sent(ERRORS)) == (["b"], ["a"])


@pytest.mark.parametrize("in_statement", [False, True])
@on(DRIVERS)
def test_timeout_rolls_back_and_counts_as_a_failure(shop, in_statement):
    @shop.trigger(timeout=1.0)
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        await (shop.sleep(transaction.connection, 5) if in_statement else asyncio.sleep(TIMEOUT))

    shop.process("a")
    assert (shop.calls, shop.booked) == (["a"], [])
    assert "timeout" in shop.dead_letter_properties()


@on(DRIVERS)
def test_stop_rolls_back_and_releases_the_message(shop):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        started.set()
        await asyncio.sleep(TIMEOUT)

    started = threading.Event()
    shop.deliver("a")
    with shop.worker:
        assert started.wait(TIMEOUT)
        shop.worker.stop(0.0)
    assert Verb.ACCEPT not in verbs(shop.backend)
    assert (shop.booked, shop.sent(ERRORS)) == ([], [])
    assert shop.history.lookup(QUEUE, "a", source="uuid").state is State.RETRYING


@on(DRIVERS)
def test_cancellation_at_any_await_leaves_both_or_neither(shop):
    """Cancel each order's first call one `await` later than the previous order's, until a call ends before its turn."""

    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)

    async def cancel_after(order, awaits):
        """Process an order, and return whether its call was cancelled."""
        accepted, waiter = verbs(shop.backend).count(Verb.ACCEPT), None
        shop.deliver(order)
        while awaits >= 0 and verbs(shop.backend).count(Verb.ACCEPT) == accepted:
            for task in asyncio.all_tasks():
                if task.get_name().endswith("-handler") and task._fut_waiter not in (None, waiter):
                    waiter, awaits = task._fut_waiter, awaits - 1
                    if awaits < 0:
                        task.cancel()
            await asyncio.sleep(0)
        await async_wait_until(lambda: verbs(shop.backend).count(Verb.ACCEPT) > accepted, TIMEOUT / 2)  # less than a lease
        return awaits < 0

    async def main():
        orders = ["0"]
        async with shop.worker:
            while await cancel_after(orders[-1], len(orders) - 1):
                orders.append(str(len(orders)))
        return orders

    assert sorted(asyncio.run(main())) == shop.booked
    assert Verb.RETRY in verbs(shop.backend)
    assert shop.sent(ERRORS) == []


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("swallowed", [False, True])
@on(DRIVERS)
def test_connection_lost_in_a_statement_is_an_outage(shop, swallowed):
    is_mysql = shop.driver == "aiomysql"

    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        if len(shop.calls) == 1:
            with suppress(*[Exception] * swallowed):
                kill = "KILL CONNECTION_ID()" if is_mysql else "SELECT pg_terminate_backend(pg_backend_pid())"
                await shop.query(transaction.connection, kill)
                await shop.sleep(transaction.connection, 1)

    shop.process("a")
    assert (shop.calls, shop.booked, shop.sent(ERRORS)) == (["a", "a"], ["a"], [])


@pytest.mark.rule("TR-49")
@on(DRIVERS)
def test_connection_reset_on_uvloop_is_an_outage(shop):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        is_first = order not in shop.calls
        await shop.book(transaction.connection, order)
        if is_first and order != "in the pool":
            shop.firewall.reset_connections()
            await asyncio.sleep(0.1)  # lets the loop notice the reset
            if order == "in a statement":
                await shop.query(transaction.connection, "SELECT 1")

    async def main():
        async with shop.worker:
            for number, order in enumerate(orders):
                if order == "in the pool":
                    shop.firewall.reset_connections()
                shop.deliver(order)
                await async_wait_until(lambda number=number: verbs(shop.backend).count(Verb.ACCEPT) > number)

    orders = ["before the commit", "in a statement", "in the pool"]
    uvloop.run(main())
    assert (shop.booked, shop.sent(ERRORS)) == (orders, [])


@pytest.mark.rule("TR-49")
@on(DRIVERS)
def test_database_that_accepts_no_writes_is_an_outage(shop):
    @shop.trigger()
    async def book(order: str, transaction: HistoryTransaction):
        if not shop.calls:
            shop.calls.append("read-only")
            error = "SIGNAL SQLSTATE '25006' SET MYSQL_ERRNO = 1792" if shop.driver == "aiomysql" else "SET TRANSACTION READ ONLY"
            await shop.query(transaction.connection, error)
        await shop.book(transaction.connection, order)

    shop.process("a")
    assert (shop.booked, shop.sent(ERRORS)) == (["a"], [])


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize("moment", ["before the handler", "in a statement", "before the commit"])
@on(DRIVERS, operation_timeout=SHORT)
def test_silent_connection_is_given_up(shop, moment):
    @shop.trigger(lease=2 * SHORT)
    async def book(order: str, transaction: HistoryTransaction):
        is_first = order == "b" and "b" not in shop.calls
        if is_first and moment == "in a statement":
            shop.firewall.drop_connections()
        await shop.book(transaction.connection, order)
        if is_first and moment == "before the commit":
            shop.firewall.drop_connections()

    shop.deliver("a")
    with shop.worker:
        wait_until(lambda: shop.backend.settlements)
        if moment == "before the handler":
            shop.firewall.drop_at = b"SAVEPOINT"
        shop.deliver("b")
        wait_until(lambda: verbs(shop.backend).count(Verb.ACCEPT) == 2)
    assert (shop.booked, shop.sent(ERRORS)) == (["a", "b"], [])


@pytest.mark.rule("TR-49")
@on(DRIVERS, operation_timeout=SHORT)
def test_retry_does_not_wait_for_the_locks_of_its_cancelled_statement(shop):
    @shop.trigger(retry=Retry(1, first=0))
    async def book(order: str, transaction: HistoryTransaction):
        shop.calls.append(order)
        await shop.query(transaction.connection, f"UPDATE {shop.table} SET name = concat(name, '{order}')")
        if len(shop.calls) == 1:
            shop.firewall.drop_at = b"sleep("
            await asyncio.wait_for(shop.sleep(transaction.connection, TIMEOUT), 0.2)

    shop.execute(f"INSERT INTO {shop.table} VALUES ('')")
    shop.process("a")
    assert (shop.booked, shop.sent(ERRORS)) == (["a"], [])


@pytest.mark.rule("TR-49")
@on(DRIVERS, operation_timeout=SHORT)
def test_slow_handlers_are_not_interrupted(shop):
    @shop.trigger(concurrency=3, lease=TIMEOUT)
    async def book(order: str, transaction: HistoryTransaction):
        connection, rows = transaction.connection, "SELECT 1 UNION SELECT 2 UNION SELECT 3"
        await shop.book(connection, order)
        if order == "streaming":
            stream = connection.cursor().stream(rows) if shop.driver == "url" else await connection.stream(sqlalchemy.text(rows))
            async for _ in stream:
                await asyncio.sleep(LONGER_THAN_ALL_LIMITS / 3)
        else:
            await (asyncio.sleep if order == "idle" else functools.partial(shop.sleep, connection))(LONGER_THAN_ALL_LIMITS)

    shop.process("busy", "idle", "streaming")
    assert shop.booked == sorted(shop.calls) == ["busy", "idle", "streaming"]


@pytest.mark.rule("TR-49")
@on(("url", "psycopg", "asyncpg"), operation_timeout=SHORT)
def test_another_worker_frees_the_locks_of_a_worker_that_is_cut_off(shop):
    @shop.trigger(lease=2 * SHORT)
    async def book(order: str, transaction: HistoryTransaction):
        await shop.book(transaction.connection, order)
        shop.firewall.blocking = True
        shop.firewall.drop_connections()
        cut_off.set()
        await async_wait_until(unlocked.is_set)

    cut_off, unlocked = threading.Event(), threading.Event()
    shop.deliver("a")
    with shop.worker:
        assert cut_off.wait(TIMEOUT)
        with ThreadPoolExecutor(1) as pool, open_history(shop.direct_url, operation_timeout=TIMEOUT) as other_worker:
            truncation = pool.submit(shop.execute, f"TRUNCATE {shop.table}")
            wait_until(lambda: other_worker.decided(QUEUE) == [] and truncation.done())
        shop.firewall.blocking = False
        unlocked.set()
        shop.worker.stop(0.0)
    assert shop.booked == []


@pytest.mark.rule("TR-49")
def test_asyncpg_works_behind_pgbouncer(postgresql):
    program = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
    if program is None:
        unavailable("PgBouncer is not installed")
    unnamed = {"prepared_statement_name_func": lambda: uuid4().hex, "prepared_statement_cache_size": 0, "statement_cache_size": 0}
    with postgresql.behind_pgbouncer(program) as url, ExitStack() as stack:
        shop = Shop("asyncpg", url, stack, connect_args=unnamed)

        @shop.trigger(concurrency=4)
        async def book(order: str, session: AsyncSession):
            await shop.book(session, order)

        shop.process(*"abcdefgh")
        assert shop.booked == sorted(shop.calls) == list("abcdefgh")


@pytest.mark.parametrize("driver", ["url", "asyncpg"])
def test_work_is_done_once_at_every_crash_point(jms, urls, driver):
    with ExitStack() as stack:
        shop = Shop(driver, urls[driver], stack)

        @shop.trigger()
        async def book(order: str, transaction: HistoryTransaction):
            await shop.book(transaction.connection, order)

        def check(jms):
            assert shop.booked == ["a"]

        database = functools.partial(psycopg.connect, shop.direct_url) if driver == "url" else shop.engine
        clear = functools.partial(shop.execute, f"DELETE FROM {shop.table}")
        assert jms.crash_everywhere(shop.worker, [(QUEUE, "a")], prepare=clear, check=check, database=database) >= 4
