"""Tests batches in a `HistoryTransaction`: the messages commit together, and one that fails leaves no writes (TR-48)."""

import logging
import sqlite3
import threading
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy

from jmsclient import ConfigurationError, Delivery, Message, Middleware, Retry, TransientError, Worker
from jmsclient.errors import MessageTooLargeError, SendError
from jmsclient.history import HistoryTransaction, SqlHistory
from jmsclient.history.sql.drivers import driver_of, run
from jmsclient.jms.sending.sender_cache import SenderCache
from jmsclient.testing import ScriptedBackend
from jmsclient.transport.contract import Verb
from jmsclient.trigger.pipeline.throttle import Throttle
from tests.support.recorded import named, verbs
from tests.support.servers import mariadb
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.rule("TR-48")

QUEUE, INVOICES, ERRORS = "queue:///orders", "queue:///invoices", "queue:///errors"
ORDERS = ["a", "b", "c", "d"]
OTHERS = ["a", "c", "d"]
SERVERS = [pytest.param(kind, marks=pytest.mark.real) for kind in ("psycopg", "sqlalchemy", "pymysql")]
on_servers = pytest.mark.parametrize("shop", SERVERS, indirect=True)
on_postgresql = pytest.mark.parametrize("shop", SERVERS[:2], indirect=True)


class Shop:
    """A database with a table of orders, and a worker whose handler books batches of them."""

    def __init__(self, backend, source):
        self.backend, self.table, self.calls = backend, f"orders_{uuid4().hex}", []
        self.connect = getattr(source, "connect", source)
        self.history = SqlHistory(source, namespace=self.table, operation_timeout=TIMEOUT)
        self.execute(f"CREATE TABLE {self.table} (name VARCHAR(9) PRIMARY KEY)")

    def execute(self, statement, values=()):
        with closing(self.connect()) as connection:
            rows = run(connection, statement, values).rows
            connection.commit()
        return rows

    @property
    def booked(self):
        return sorted(name for (name,) in self.execute(f"SELECT name FROM {self.table}"))

    def sent(self, queue):
        return [content.body() for content in self.backend.waiting(queue)]

    def process(self, then=lambda deliveries, connection: None, *, messages=None, until=lambda: True, **settings):
        """Run a worker until it has settled the orders. Its handler books them, sends invoices and calls `then`."""
        worker = Worker(self.backend.url, history=self.history)

        @worker.trigger(QUEUE, batch=len(ORDERS), batch_wait=TIMEOUT, error_destination=ERRORS, **settings)
        def book(orders: list[str], transaction: HistoryTransaction, deliveries: list[Delivery]):
            self.calls.append("".join(orders))
            for order, delivery in zip(orders, deliveries, strict=True):
                run(transaction.connection, f"INSERT INTO {self.table} VALUES (?)", (order,))
                delivery.send(INVOICES, order)
            then(dict(zip(orders, deliveries, strict=True)), transaction.connection)

        self.backend.deliver(QUEUE, [order(name) for name in ORDERS] if messages is None else messages)
        with worker:
            wait_until(lambda: len(self.backend.settlements) >= len(ORDERS) and until())


def order(name, body=None):
    return Message(body or name, properties={"uuid": name})


@pytest.fixture
def backend():
    with ScriptedBackend() as backend:
        yield backend


@pytest.fixture(params=["sqlite", *SERVERS])
def shop(request, backend, tmp_path):
    with ExitStack() as stack:
        if request.param == "sqlite":
            source = partial(sqlite3.connect, tmp_path / "shop.db", timeout=TIMEOUT)
        elif request.param == "psycopg":
            source = partial(psycopg.connect, request.getfixturevalue("postgresql_url"))
        elif request.param == "pymysql":
            source = partial(mariadb.connect, request.getfixturevalue("mysql_url"))
        else:
            source = sqlalchemy.create_engine(request.getfixturevalue("postgresql_url").replace(":", "+psycopg:", 1))
            stack.callback(source.dispose)
        shop = Shop(backend, source)
        stack.enter_context(shop.history)
        yield shop


def fail_b(deliveries, connection):
    if "b" in deliveries:
        deliveries["b"].fail(ValueError("bad order"))


def raise_for_b(deliveries, connection):
    if "b" in deliveries:
        raise ValueError("bad order")


def test_messages_commit_together_with_their_entries(shop):
    seen = []
    shop.process(lambda *_: seen.append((shop.booked, shop.history.statistics())))
    assert seen == [([], {"processing": 4})]
    assert (shop.booked, shop.sent(INVOICES), shop.history.statistics()) == (ORDERS, ORDERS, {"completed": 4})
    assert verbs(shop.backend) == [Verb.ACCEPT] * 4


@pytest.mark.slow
@pytest.mark.parametrize("shop", ["sqlite"], indirect=True)
def test_first_batch_is_full_if_its_first_message_arrives_during_an_iteration(shop, monkeypatch):
    def deliver_then_limit(throttle, *arguments, real=Throttle.limit_to_batches):
        if late and throttle._intake.buffer.granted:
            shop.backend.deliver(QUEUE, [order(name) for name in late.pop()])
            wait_until(lambda: throttle._intake.buffered)
        return real(throttle, *arguments)

    late = [ORDERS]
    monkeypatch.setattr(Throttle, "limit_to_batches", deliver_then_limit)
    shop.process(messages=[])
    assert shop.calls == ["abcd"]


@pytest.mark.parametrize("outbox", [False, True])
@pytest.mark.parametrize(("failure", "calls"), [(fail_b, ["abcd", "acd"]), (raise_for_b, ["abcd", *ORDERS])])
def test_failed_message_leaves_no_writes_and_the_others_complete_once(shop, events, failure, calls, outbox):
    shop.process(failure, outbox=outbox, until=lambda: len(shop.sent(INVOICES)) >= 3)
    assert (shop.calls, shop.booked, shop.sent(INVOICES), shop.sent(ERRORS)) == (calls, OTHERS, OTHERS, ["b"])
    warnings = [event for event in named(events, "batch_rolled_back") if event.level == logging.WARNING]
    assert len(warnings) == (failure is raise_for_b)


def test_handler_that_commits_fails_its_whole_batch_and_does_not_run_again(shop):
    shop.process(lambda _, connection: connection.commit(), retry=Retry(times=1, on=(Exception,), first=0.01))
    assert (shop.calls, shop.booked, sorted(shop.sent(ERRORS))) == (["abcd"], ORDERS, ORDERS)


def test_refused_send_fails_only_its_message(shop, monkeypatch):
    def send(sender, destination, contents, deadline=None, real=SenderCache.send):
        if destination.name == "invoices" and any(content.body() == "b" for content in contents):
            raise SendError("refused", unsent=[content.message_id for content in contents]) from MessageTooLargeError("too large")
        real(sender, destination, contents, deadline)

    monkeypatch.setattr(SenderCache, "send", send)
    shop.process(outbox=False)
    assert (shop.calls, shop.booked, shop.sent(ERRORS)) == (["abcd", "acd"], OTHERS, ["b"])
    assert set(shop.sent(INVOICES)) == set(OTHERS)


def test_constraint_violation_fails_only_its_message(shop):
    shop.execute(f"INSERT INTO {shop.table} VALUES ('b')")
    shop.process()
    assert (shop.booked, shop.sent(INVOICES), shop.sent(ERRORS)) == (ORDERS, OTHERS, ["b"])


def test_unreadable_body_does_not_roll_the_batch_back(shop):
    shop.process(messages=[order(name, b"\xff" if name == "b" else name) for name in ORDERS])
    assert (shop.calls, shop.booked, shop.sent(ERRORS)) == (["acd"], OTHERS, [b"\xff"])


def test_rerun_uses_up_no_retry(shop):
    def fail_twice(deliveries, connection):
        if len(deliveries) > 1 or shop.calls.count(*deliveries) == 1:
            raise TransientError

    shop.process(fail_twice, retry=Retry(times=1, first=0.001))
    assert (sorted(shop.calls), shop.booked, shop.sent(ERRORS)) == (sorted(["abcd", *ORDERS * 2]), ORDERS, [])


def test_middleware_that_suppresses_an_error_drops_only_the_failed_message(shop):
    class Forgiving(Middleware):
        @contextmanager
        def around_handler(self, call):
            with suppress(ValueError):
                yield

    shop.process(raise_for_b, middleware=[Forgiving()])
    assert (shop.booked, shop.sent(ERRORS), shop.history.statistics()) == (OTHERS, [], {"completed": 4})


def test_messages_without_an_entry_commit_with_the_others(shop):
    shop.backend.deliver(QUEUE, ["a"], persistent=False)
    shop.process(fail_b, messages=[order(name) for name in "bcd"], non_persistent="bypass", outbox=False)
    assert (shop.booked, shop.sent(ERRORS), shop.history.statistics()) == (OTHERS, ["b"], {"completed": 3})


@on_servers
def test_message_that_another_worker_took_over_does_not_run_again(shop):
    def take_over_b(deliveries, connection):
        if "b" in deliveries:
            update = "UPDATE jmsclient_entries SET token = 'other', state = 'completed' WHERE namespace = ? AND id = 'b'"
            shop.execute(update, (shop.table,))

    shop.process(take_over_b, outbox=True, until=lambda: len(shop.sent(INVOICES)) >= 3)
    assert (shop.calls, shop.booked, shop.sent(INVOICES), shop.sent(ERRORS)) == (["abcd", "acd"], OTHERS, OTHERS, [])


@on_servers
def test_lost_connection_reruns_the_batch(shop):
    def disconnect_once(deliveries, connection):
        if len(shop.calls) == 1:
            is_mysql = driver_of(connection).database == "mysql"
            run(connection, "KILL CONNECTION_ID()" if is_mysql else "SELECT pg_terminate_backend(pg_backend_pid())")

    shop.process(disconnect_once)
    assert (shop.booked, shop.sent(INVOICES), shop.sent(ERRORS)) == (ORDERS, ORDERS, [])


@on_servers
@pytest.mark.parametrize("failed", ["b", "abcd"])
def test_lost_connection_that_is_passed_to_fail_reruns_the_batch(shop, failed):
    def disconnect_once(deliveries, connection):
        if len(shop.calls) == 1:
            with pytest.raises(Exception, match=r"(?i)terminating|killed|interrupted|lost") as lost:
                run(
                    connection,
                    "KILL CONNECTION_ID()" if "mysql" in repr(connection) else "SELECT pg_terminate_backend(pg_backend_pid())",
                )
            for name in failed:
                deliveries[name].fail(lost.value)

    shop.process(disconnect_once)
    assert (shop.booked, shop.sent(INVOICES), shop.sent(ERRORS)) == (ORDERS, ORDERS, [])


@pytest.mark.parametrize("shop", SERVERS[:1], indirect=True)
@pytest.mark.parametrize("raises", [False, True])
def test_outage_that_is_passed_to_fail_is_noticed_beside_other_errors(shop, raises):
    def fail_b_and_c(deliveries, connection):
        fail_b(deliveries, connection)
        if len(shop.calls) == 1:
            try:
                with connection.transaction():
                    connection.execute("SET LOCAL transaction_read_only = on")
                    connection.execute(f"DELETE FROM {shop.table}")
            except psycopg.Error as error:
                deliveries["c"].fail(error)
            if raises:
                raise KeyError("unrelated")

    shop.process(fail_b_and_c)
    assert (shop.booked, shop.sent(ERRORS)) == (OTHERS, ["b"])


def test_failed_message_of_a_handler_that_commits_is_not_retried(shop):
    def commit_and_fail(deliveries, connection):
        connection.commit()
        deliveries["b"].fail(TransientError("busy"))

    shop.process(commit_and_fail, retry=Retry(times=1, first=0.01))
    assert (shop.calls, shop.booked, sorted(shop.sent(ERRORS))) == (["abcd"], ORDERS, ORDERS)


@on_postgresql
def test_deferred_constraint_fails_only_its_message(shop):
    shop.execute(f"CREATE TABLE {shop.table}_lines (name VARCHAR(9) REFERENCES {shop.table} DEFERRABLE INITIALLY DEFERRED)")

    def add_orphan_for_b(deliveries, connection):
        if "b" in deliveries:
            run(connection, f"INSERT INTO {shop.table}_lines VALUES ('x')")

    shop.process(add_orphan_for_b)
    assert (shop.booked, shop.sent(ERRORS)) == (OTHERS, ["b"])


@on_servers
def test_hanging_message_is_parked_and_its_locks_do_not_block_the_others(shop, events):
    released = threading.Event()
    try:
        shop.process(lambda deliveries, _: "b" in deliveries and released.wait(TIMEOUT), timeout=2)
    finally:
        released.set()
    wait_until(lambda: len(named(events, "handler_ended_late")) == 5)
    assert (shop.booked, shop.sent(INVOICES)) == (OTHERS, OTHERS)
    assert [(parked.id, parked.reason) for parked in shop.history.in_doubt()] == [("b", "timeout")]


def test_history_that_completes_one_message_per_transaction_is_refused(tmp_path):
    class SingleHistory(SqlHistory):
        batch_transactions = False

    def book(orders: list[str], transaction: HistoryTransaction): ...

    with SingleHistory(partial(sqlite3.connect, tmp_path / "shop.db")) as history:
        worker = Worker("embedded:", history=history)
        worker.trigger(QUEUE, batch=2)(book)
        with pytest.raises(ConfigurationError, match="SingleHistory cannot complete a batch"):
            worker.start()


# -- order ------------------------------------------------------------------------------------------------------------------


def raise_transient(delivery):
    raise TransientError("busy")


def fail_transient(delivery):
    delivery.fail(TransientError("busy"))


class Ledger:
    """A serial trigger that writes eight numbers in batches of six. `failures` counts the runs that fail, by number."""

    def __init__(self, backend, tmp_path, fail, failures, **settings):
        self.connect, self.failures = partial(sqlite3.connect, tmp_path / "ledger.db", timeout=TIMEOUT), Counter(failures)
        self.history = SqlHistory(self.connect, operation_timeout=TIMEOUT)
        self.worker = Worker(backend.url, history=self.history)
        self.query("CREATE TABLE ledger (number)")
        backend.deliver(QUEUE, [order(str(number)) for number in range(1, 9)])

        @self.worker.trigger(QUEUE, name="ledger", batch=6, batch_wait=0.05, error_destination=ERRORS, **settings)
        def write(numbers: list[str], transaction: HistoryTransaction, deliveries: list[Delivery]):
            for number, delivery in zip(numbers, deliveries, strict=True):
                transaction.connection.execute("INSERT INTO ledger VALUES (?)", (number,))
                if self.failures[number]:
                    self.failures[number] -= 1
                    fail(delivery)

    def query(self, statement):
        with closing(self.connect()) as connection:
            return connection.execute(statement).fetchall()

    @property
    def written(self):
        return "".join(number for (number,) in self.query("SELECT number FROM ledger ORDER BY rowid"))


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize("fail", [raise_transient, fail_transient])
@pytest.mark.parametrize(
    ("failures", "settings", "written"),
    [
        (2, {"retry": Retry(3, first=0.01)}, "12345678"),
        (5, {"retry": Retry(5, first=0.01, factor=1)}, "12345678"),
        (99, {"retry": Retry(2, first=0.01)}, "1245678"),
        (2, {"on_error": "redeliver"}, "12345678"),
        (4, {"on_error": "redeliver", "max_deliveries": 9}, "12345678"),
    ],
    ids=["retried", "retried-often", "dead-lettered", "redelivered", "redelivered-often"],
)
@pytest.mark.slow_except(2)
def test_serial_trigger_keeps_its_order_after_a_rollback(backend, tmp_path, fail, failures, settings, written):
    ledger = Ledger(backend, tmp_path, fail, {"3": failures}, **settings)
    with ledger.history, ledger.worker:
        wait_until(lambda: verbs(backend).count(Verb.ACCEPT) == 8)
    assert ledger.written == written


@pytest.mark.rule("TR-62")
@pytest.mark.parametrize("fail", [raise_transient, fail_transient])
@pytest.mark.parametrize("settings", [{"retry": Retry(1, first=600)}, {"on_retry_failure": "suspend"}], ids=["stop", "suspension"])
def test_messages_behind_a_postponed_one_wait_for_the_next_run(backend, tmp_path, events, fail, settings):
    ledger = Ledger(backend, tmp_path, fail, {"3": 99}, **settings)
    with ledger.history:
        with ledger.worker:
            wait_until(lambda: ledger.written == "12" and (named(events, "retrying") or named(events, "suspended")))
        assert ledger.written == "12"
        ledger.failures.clear()
        with ledger.worker:
            wait_until(lambda: verbs(backend).count(Verb.ACCEPT) == 8)
    assert ledger.written == "12345678"


def test_message_that_was_released_behind_another_keeps_its_retries(backend, tmp_path, events):
    def fail(delivery):
        if delivery.message.body == "3":
            raise ValueError("bad number")
        raise TransientError("busy")

    ledger = Ledger(backend, tmp_path, fail, {"3": 4, "5": 2}, on_error="redeliver", retry=Retry(2, first=0.01))
    with ledger.history, ledger.worker:
        wait_until(lambda: verbs(backend).count(Verb.ACCEPT) == 8)
    assert (ledger.written, {event.fields["id"] for event in named(events, "handler_failed")}) == ("12345678", {"3"})
