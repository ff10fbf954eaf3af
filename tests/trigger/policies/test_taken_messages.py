"""A trigger buffers, parks or dead-letters a taken message in the cases in which it would return a kept one."""

import asyncio
import sqlite3
import threading
from contextlib import ExitStack
from types import SimpleNamespace
from uuid import uuid4

import pytest

from jmsclient import Retry, TransientError, Worker, connect
from jmsclient.errors import InvalidDestinationError
from jmsclient.history import HistoryTransaction, SqlHistory, open_history
from jmsclient.history.commands import Command
from jmsclient.history.memory import MemoryHistory
from jmsclient.message.envelope import decode
from jmsclient.trigger.lane_pool import LanePool
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.rule("RA-16"), pytest.mark.usefixtures("fixed_read_ahead")]
PRICES = list("123456")


@pytest.fixture(params=["durable", "bypassed", "memory", "none"])
def prices(request, tmp_path):
    """Queue six non-persistent prices. `start` runs a trigger that reads them ahead, and `stored` lists the saved ones."""
    url, is_durable = f"embedded:{uuid4().hex}", request.param in ("durable", "bypassed")
    with ExitStack() as stack:
        history = stack.enter_context(open_history(f"sqlite:{tmp_path}/history.db" if is_durable else "memory:"))
        session = stack.enter_context(connect(url)).create_session()
        session.create_producer("prices", persistent=False).send_many(PRICES)
        worker = Worker(url, history=None if request.param == "none" else history)

        def start(handler, policy="DELIVER_ALL", **settings):
            source = f"prices?readAheadAllowed=YES&readAheadClosePolicy={policy}"
            mode = "bypass" if request.param == "bypassed" else "read_ahead"
            worker.trigger(source, name="t", non_persistent=mode, **settings)(handler)
            return stack.enter_context(worker).triggers["t"]

        def stored():
            if is_durable:
                return sorted(decode(parked.envelope).body() for parked in history.in_doubt())
            return sorted(message.text for message in session.create_browser("DLQ"))

        yield SimpleNamespace(worker=worker, start=start, stored=stored)


def fail(price: str) -> None:
    raise TransientError("the database is down")


async def cancel(price: str) -> None:
    raise asyncio.CancelledError


def wait_for_suspension(trigger):
    wait_until(lambda: trigger.state == "suspended" and trigger.pipeline._parts.intake.buffered == len(PRICES))


def test_suspension_keeps_a_failed_batch_buffered_in_order(prices):
    seen, is_up = [], threading.Event()

    def store(batch: list[str]) -> None:
        if not is_up.is_set():
            raise TransientError
        seen.extend(batch)

    trigger = prices.start(store, batch=3, on_retry_failure="suspend")
    wait_for_suspension(trigger)
    is_up.set()
    trigger.resume()
    wait_until(lambda: len(seen) == len(PRICES))
    assert (seen, prices.stored()) == (PRICES, [])


@pytest.mark.parametrize(("policy", "stored"), [("DELIVER_ALL", PRICES), ("DELIVER_CURRENT", [])])
@pytest.mark.slow_except(2)
def test_stop_of_a_suspended_trigger_stores_or_counts_its_buffer(prices, policy, stored):
    trigger = prices.start(fail, policy, retry=Retry(1, first=0.001), on_retry_failure="suspend")
    wait_for_suspension(trigger)
    (report,) = prices.worker.stop().triggers
    assert (prices.stored(), report.finished, report.discarded) == (stored, len(stored), len(PRICES) - len(stored))
    assert trigger.counters["retrying"] == 1


def test_suspension_keeps_the_rest_of_a_rolled_back_batch_behind_the_failed_message(tmp_path):
    url, seen, is_up = f"embedded:{uuid4().hex}", [], threading.Event()

    def store(batch: list[str], transaction: HistoryTransaction) -> None:
        if "1" in batch and not is_up.is_set():
            raise TransientError
        seen.extend(batch)

    with SqlHistory(lambda: sqlite3.connect(tmp_path / "shop.db", check_same_thread=False)) as history, connect(url) as connection:
        connection.create_session().create_producer("prices", persistent=False).send_many(PRICES)
        worker = Worker(url, history=history)
        settings = {"non_persistent": "read_ahead", "batch": 3, "batch_wait": 5, "on_retry_failure": "suspend"}
        worker.trigger("prices?readAheadAllowed=YES", **settings)(store)
        with worker:
            wait_for_suspension(worker.triggers["prices"])
            is_up.set()
            worker.triggers["prices"].resume()
            wait_until(lambda: len(seen) == len(PRICES))
    assert seen == PRICES


def test_disabling_a_suspended_trigger_stores_its_buffer_without_running_it(prices):
    trigger = prices.start(fail, on_retry_failure="suspend")
    wait_for_suspension(trigger)
    assert trigger.disable(TIMEOUT) == 0
    assert (prices.stored(), trigger.counters["failed"]) == (PRICES, 0)


@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.slow_except(2)
def test_disable_stores_the_buffer_while_all_handlers_hang(prices, monkeypatch, concurrency):
    monkeypatch.setattr("jmsclient.trigger.pipeline.shutdown.STORE_TIMEOUT", 0)
    proceed, seen = threading.Event(), []

    def store(price: str) -> None:
        seen.append(price)
        proceed.wait(2 * TIMEOUT)

    trigger = prices.start(store, concurrency=concurrency)
    wait_until(lambda: len(seen) == concurrency and trigger.buffer["taken"] == len(PRICES))
    trigger.disable(0)
    wait_until(lambda: prices.stored() == PRICES[concurrency:])
    proceed.set()
    assert (prices.worker.stop().clean, sorted(seen)) == (True, PRICES[:concurrency])


@pytest.mark.parametrize("handler", [fail, cancel])
@pytest.mark.slow_except(2)
def test_message_that_would_be_redelivered_is_stored(prices, handler):
    prices.start(handler, on_error="redeliver")
    wait_until(lambda: prices.stored() == PRICES)
    assert prices.worker.stop().clean


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("policy", ["DELIVER_ALL", "DELIVER_CURRENT"])
def test_default_grace_ends_if_only_a_history_write_is_left(backend, switchable, monkeypatch, policy, fails):
    for module in ("worker.run", "trigger.pipeline.shutdown"):
        monkeypatch.setattr(f"jmsclient.{module}.DEFAULT_GRACE", 0.05)
    history = switchable(MemoryHistory())
    worker = Worker(backend.url, history=history)

    @worker.trigger(f"prices?readAheadAllowed=YES&readAheadClosePolicy={policy}", name="t", non_persistent="read_ahead")
    def store(price: str) -> None:
        history.failing_command = Command
        if fails:
            raise ValueError

    with worker:
        backend.deliver("queue:///prices", "1", persistent=False)
        wait_until(lambda: worker.triggers["t"].state == "suspended")
        report = worker.stop()
    assert (report.clean, report.triggers[0].unfinished) == (False, 1)


def test_large_buffer_under_deliver_current_gives_one_warning(jms, caplog, events):
    worker = Worker(history=None)
    worker.trigger("prices?RAALD=YES&RACP=DELIVER_CURRENT", name="t", on_retry_failure="suspend")(fail)
    with connect(jms.url) as connection:
        connection.create_session().create_producer("prices", persistent=False).send_many(["1"] * 120)
    jms.run(worker)
    wait_until(lambda: worker.triggers["t"].state == "suspended" and worker.triggers["t"].buffer["buffered"] == 120)
    worker.stop()
    (warning,) = [record.message for record in caplog.records if record.levelname == "WARNING" and "discarded" in record.message]
    assert warning.startswith("120 read-ahead messages of prices")
    assert sum(len(event.fields["message_ids"]) for event in events if event.name == "discarded") == 120


def test_failed_start_of_a_join_runs_the_messages_that_its_first_lane_took(prices, monkeypatch):
    seen, opened, open_pool = [], [], LanePool.open

    def open_only_the_first(pool):
        if opened:
            wait_until(lambda: opened[0].buffer["fetched"] == len(PRICES))
            raise InvalidDestinationError("rates")
        open_pool(pool)
        opened.append(pool)

    @prices.worker.join(["prices?RAALD=YES", "rates"], "or", "key", name="t", non_persistent="read_ahead")
    def store(price: str) -> None:
        wait_until(lambda: opened and opened[0].lanes[0].pipeline._stop.requested)
        seen.append(price)

    monkeypatch.setattr(LanePool, "open", open_only_the_first)
    with pytest.raises(InvalidDestinationError):
        prices.worker.start()
    assert seen == PRICES


@pytest.mark.parametrize(
    "settings",
    [
        {"history_unavailable": "in_doubt", "in_doubt": "redeliver"},
        {"history_unavailable": "resolver", "resolver": fail, "on_retry_failure": "suspend"},
    ],
    ids=["redeliver", "suspend"],
)
def test_undecided_message_is_dead_lettered(switchable, settings):
    url, history = f"embedded:{uuid4().hex}", switchable(MemoryHistory())
    worker = Worker(url, history=history)
    worker.trigger("prices?RAALD=YES", name="t", non_persistent="read_ahead", **settings)(fail)
    with connect(url) as connection:
        with worker:
            history.failing_command, trigger = Command, worker.triggers["t"]
            connection.send("prices", "1", persistent=False)
            wait_until(lambda: trigger.state == "suspended" or trigger.counters["dead_lettered"])
        assert [message.text for message in connection.create_session().create_browser("DLQ")] == ["1"]
