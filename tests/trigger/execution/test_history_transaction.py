"""Tests handlers in the history's transaction, on a simulated database. `tests/history/sql/` tests them on real ones."""

import asyncio
from contextlib import contextmanager
from functools import partial

import pytest

from jmsclient import Delivery, Message, Worker
from jmsclient.errors import ConnectionLostError, ResourceAllocationError
from jmsclient.history import HistoryTransaction, entries
from jmsclient.history.failures import DatabaseDisconnectedError
from jmsclient.history.memory import MemoryHistory
from jmsclient.trigger.policies.history_failures import MAX_RERUNS
from tests.support.waiting import wait_until


class Database(MemoryHistory):
    """A history whose transaction's connection is a list of new rows. The first `idle_timeouts` transactions are idle too long."""

    durable = transactional = True
    transaction_styles = ("plain", "async")

    def __init__(self, idle_timeouts=0):
        super().__init__()
        self.rows = []
        self.idle_timeouts = idle_timeouts

    @contextmanager
    def transaction(self, completion):
        rows = []
        try:
            yield HistoryTransaction(rows)
        finally:
            if self.idle_timeouts:
                self.idle_timeouts -= 1
                error = DatabaseDisconnectedError("the transaction was idle too long")
                error.exceeded_time_limit = True
                raise error
        self.exchange([completion])
        self.rows += rows


async def call_in_task(function):
    return function()


def deliver(backend, *orders, delivery_count=1):
    backend.deliver("orders", [Message(order, properties={"uuid": order}) for order in orders], delivery_count)


def worker_of(backend, database, handler, **settings):
    worker = Worker(backend.url, history=database)
    worker.trigger("orders", error_destination="errors", **settings)(handler)
    return worker


def waiting(backend, queue):
    return [content.body() for content in backend.waiting(queue)]


@pytest.mark.rule("TR-36")
@pytest.mark.parametrize("run_on_loop", [None, call_in_task], ids=["blocking driver", "async driver"])
def test_async_handler_sends_before_its_commit_and_leaves_nothing_if_it_fails(backend, run_on_loop):
    database = Database()
    database.run_on_loop = run_on_loop

    async def book(order: str, transaction: HistoryTransaction, delivery: Delivery):
        transaction.connection.append(order)
        await asyncio.sleep(0)
        delivery.send("invoices", order)
        if order == "bad":
            raise ValueError(order)

    backend.hold_confirmations()
    deliver(backend, "tea", "bad", "tea", "rum")
    with worker_of(backend, database, book, outbox=False):
        wait_until(lambda: backend.sent)
        rows_before_confirmation = database.rows.copy()
        backend.release_confirmations()
        wait_until(lambda: len(backend.settlements) == 4)
    assert database.rows == waiting(backend, "invoices") == ["tea", "rum"]
    assert (rows_before_confirmation, waiting(backend, "errors")) == ([], ["bad"])


@pytest.mark.rule("TR-53")
@pytest.mark.parametrize(("shares_transaction", "booked", "parked"), [(True, ["tea"], []), (False, [], ["tea"])])
def test_redelivery_after_data_loss_runs_only_if_its_work_was_lost_too(backend, monkeypatch, shares_transaction, booked, parked):
    monkeypatch.setattr("jmsclient.history.memory.apply", partial(entries.apply, cautious=True))
    database = Database()

    def inside(order: str, transaction: HistoryTransaction):
        transaction.connection.append(order)

    def outside(order: str):
        database.rows.append(order)

    database.complete("queue:///orders", "earlier", token="a")  # a new history would doubt the redelivery in both cases
    deliver(backend, "tea", delivery_count=2)
    with worker_of(backend, database, inside if shares_transaction else outside):
        wait_until(lambda: backend.settlements)
    assert (database.rows, [message.id for message in database.in_doubt()]) == (booked, parked)


@pytest.mark.rule("TR-49")
@pytest.mark.parametrize(
    ("broker_error", "booked", "dead"),
    [(None, [], ["tea"]), (ConnectionLostError, ["tea"], []), (ResourceAllocationError, ["tea"], [])],
    ids=["slow handler", "outage", "full queue"],
)
def test_idle_transactions_dead_letter_a_message_unless_the_broker_caused_them(backend, monkeypatch, broker_error, booked, dead):
    monkeypatch.setattr("jmsclient.trigger.policies.history_failures.MAX_RERUN_DELAY", 0.0)
    monkeypatch.setattr("jmsclient.jms.receiving.failure_tracker.MAX_REDELIVERY_DELAY", 0.0)
    database = Database(idle_timeouts=MAX_RERUNS + 1)

    def book(order: str, transaction: HistoryTransaction):
        transaction.connection.append(order)
        if broker_error and database.idle_timeouts:
            raise broker_error("the broker did not take the invoice")

    deliver(backend, "tea")
    with worker_of(backend, database, book):
        wait_until(lambda: database.rows or waiting(backend, "errors"))
    assert (database.rows, waiting(backend, "errors")) == (booked, dead)


class RestartingDatabase(Database):
    """While `is_down`, it refuses everything. A transaction fails at the point `cut_at`, and begins the outage."""

    is_down = False
    cut_at = None

    def exchange(self, commands):
        if self.is_down:
            raise DatabaseDisconnectedError("the database is restarting")
        return super().exchange(commands)

    def cut(self, point):
        if self.cut_at == point:
            self.cut_at, self.is_down = None, True
        if self.is_down:
            raise DatabaseDisconnectedError(f"the connection was cut at the {point}")

    @contextmanager
    def transaction(self, completion):
        rows = []
        self.cut("begin")
        try:
            yield HistoryTransaction(rows)
        except DatabaseDisconnectedError as error:
            raise DatabaseDisconnectedError(str(error)) from error
        self.cut("commit")
        self.rows += rows


@pytest.mark.rule("TR-36")
@pytest.mark.parametrize(
    ("point", "rows", "parked"), [("begin", ["tea"], []), ("statement", ["tea"], []), ("commit", [], ["not_committed"])]
)
def test_read_ahead_message_runs_again_after_an_outage_unless_a_commit_was_sent(backend, monkeypatch, point, rows, parked):
    monkeypatch.setattr("jmsclient.trigger.policies.history_failures.MAX_RERUN_DELAY", 0.0)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.FIRST_PROBE_DELAY", 0.001)
    monkeypatch.setattr("jmsclient.trigger.pipeline.history_outage.MAX_SUSPENDED_PROBE_DELAY", 0.001)
    database = RestartingDatabase()

    def book(order: str, transaction: HistoryTransaction):
        database.cut("statement")
        transaction.connection.append(order)

    worker = Worker(backend.url, history=database)
    worker.trigger("orders?readAheadAllowed=YES", non_persistent="bypass", outbox=False)(book)
    with worker:
        database.cut_at = point
        backend.deliver("orders", "tea", persistent=False)
        wait_until(lambda: worker.triggers["orders"].counters["store_errors"] > 2 * MAX_RERUNS)
        database.is_down = False
        wait_until(lambda: database.rows or database.in_doubt())
    assert (database.rows, [message.reason for message in database.in_doubt()]) == (rows, parked)
