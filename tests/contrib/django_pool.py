"""Tests Django's pool on PostgreSQL. `test_django.py` runs these tests in a separate pytest process."""

import asyncio
import os
import threading
from contextlib import ExitStack
from uuid import uuid4

import psycopg
import pytest
from django.db import connection
from shop.models import Order

from jmsclient import Middleware, connect
from jmsclient.contrib.django import DjangoWorker, connections
from jmsclient.contrib.django import pool as pools
from jmsclient.history import HistoryTransaction
from tests.support.brokers.launching import free_port
from tests.support.servers.firewall import Firewall
from tests.support.waiting import wait_until

pytestmark = pytest.mark.django_db(transaction=True)
SIZE = 10


@pytest.fixture
def firewall():
    with Firewall(f"postgresql://{os.environ['PGHOST']}:{os.environ['PGPORT']}") as firewall:
        yield firewall


@pytest.fixture
def pool(firewall):
    """Yield a full pool that exists before the worker starts. Only its own connections pass the firewall."""
    with pytest.MonkeyPatch.context() as patch:
        connection.close()
        patch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        patch.setitem(connection.settings_dict, "OPTIONS", {"pool": {"min_size": SIZE}})
        connection.pool.kwargs.update(port=firewall.port, application_name="pool")
        connection.pool.open(wait=True)
        yield connection.pool
        connection.close()
        connection.close_pool()


class Shop:
    """Runs a worker without the `jms` fixture, whose substitute for the history would make an atomic handler ping."""

    def __init__(self, url, cleanup):
        self._cleanup = cleanup
        self._broker = cleanup.enter_context(connect(url))
        self._worker = DjangoWorker(discover=False)
        self._sent = 0

    def start(self, handler, **settings):
        self._worker.trigger("in", name="in", **settings)(handler)
        self._cleanup.enter_context(self._worker)
        self.order(1)

    def order(self, count):
        """Send orders, and wait until the worker has completed or dead-lettered them."""
        for _ in range(count):
            self._broker.send("in", "5")
        self._sent += count
        counters = self._worker.triggers["in"].pipeline.counters
        wait_until(lambda: counters.completed >= self._sent)  # a dead-lettered message counts as completed too

    def assert_further_orders_are_booked(self):
        self.order(SIZE)
        with psycopg.connect(dbname=connection.settings_dict["NAME"]) as database:
            assert database.execute("SELECT count(*) FROM shop_order").fetchone() == (self._sent,)


@pytest.fixture
def shop(pool, settings):
    settings.JMSCLIENT = {"URL": f"embedded:{uuid4().hex}", "RELAY": False}
    with ExitStack() as cleanup:
        yield Shop(settings.JMSCLIENT["URL"], cleanup)


def end_connections():
    """End the pool's connections on the server, as a restart does."""
    with psycopg.connect(autocommit=True) as admin:
        admin.execute("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE application_name = 'pool'")


def plain(cents: str):
    Order.objects.create(cents=cents)


async def awaited(cents: str):
    await Order.objects.acreate(cents=cents)


def atomic(cents: str, _: HistoryTransaction):
    Order.objects.create(cents=cents)


@pytest.mark.parametrize("can_drain", [True, False], ids=["current pool", "pool before 3.3"])
@pytest.mark.parametrize("handler", [plain, awaited, atomic])
def test_restart_fails_no_message(shop, pool, handler, can_drain, monkeypatch):
    if not can_drain:
        monkeypatch.delattr(type(pool), "drain")
    shop.start(handler)
    end_connections()
    shop.assert_further_orders_are_booked()


@pytest.mark.parametrize("handler", [plain, awaited])
def test_silent_connections_fail_no_message(shop, firewall, handler, monkeypatch):
    monkeypatch.setattr(connections, "PING_TIMEOUT", 1.0)
    shop.start(handler)
    firewall.drop_connections()
    shop.assert_further_orders_are_booked()


@pytest.mark.parametrize("handler", [plain, awaited, atomic])
def test_waiting_handler_resumes_after_the_pool_has_given_up(shop, pool, firewall, handler, monkeypatch):
    monkeypatch.setattr(pools, "RECONNECT_TIMEOUT", 0.1)
    monkeypatch.setattr(pools, "REFILL_INTERVAL", 0.5)
    shop.start(handler)

    def end_outage():
        wait_until(lambda: pool.get_stats().get("requests_waiting") and not pool.get_stats()["pool_size"])
        pool.kwargs.update(port=firewall.port)

    pool.kwargs.update(port=free_port())
    end_connections()
    threading.Thread(target=end_outage).start()
    shop.assert_further_orders_are_booked()


@pytest.mark.parametrize(("min_size", "held", "max_waiting"), [(SIZE, 1, 0), (0, 0, 0), (1, 1, 0), (0, 0, 1), (1, 1, 1)])
def test_waiting_handler_resumes_whatever_the_pools_size(shop, pool, firewall, monkeypatch, min_size, held, max_waiting):
    monkeypatch.setattr(pools, "RECONNECT_TIMEOUT", 0.1)
    monkeypatch.setattr(pools, "REFILL_INTERVAL", 0.5)
    shop.start(plain)
    pool.resize(min_size, SIZE)
    pool.timeout = 10.0
    pool.max_waiting = max_waiting

    def end_outage():
        wait_until(lambda: pool.get_stats().get("requests_waiting") and pool.get_stats()["pool_size"] == held)
        pool.kwargs.update(port=firewall.port)

    kept_by_another_thread = [pool.getconn() for _ in range(held)]
    pool.kwargs.update(port=free_port())
    end_connections()
    threading.Thread(target=end_outage).start()
    shop.assert_further_orders_are_booked()
    for raw in kept_by_another_thread:
        pool.putconn(raw)


def test_pauses_are_short_before_any_connection_has_failed(shop, pool):
    shop.start(plain)
    assert pool.reconnect_timeout == pools.RECONNECT_TIMEOUT  # the pool's first connections may meet an outage too


@pytest.mark.parametrize("handler", [plain, awaited, atomic])
def test_handler_waits_although_the_pools_queue_is_full(shop, pool, handler):
    shop.start(handler)
    pool.max_waiting = 1
    taken = [pool.getconn() for _ in range(SIZE)]

    def wait_in_queue():
        pool.putconn(pool.getconn())

    def free_the_pool():
        wait_until(lambda: pool.get_stats().get("requests_errors"))
        for raw in taken:
            pool.putconn(raw)

    threading.Thread(target=wait_in_queue).start()
    wait_until(lambda: pool.get_stats()["requests_waiting"])
    threading.Thread(target=free_the_pool).start()
    shop.assert_further_orders_are_booked()


def test_middleware_of_an_atomic_handler_gets_a_working_connection(shop):
    class Counting(Middleware):
        def around_handler(self, call):
            Order.objects.count()
            return ExitStack()

    shop.start(atomic, middleware=[Counting()])
    end_connections()
    shop.assert_further_orders_are_booked()


def test_atomic_handler_leaves_read_only_connections_after_one_failure(shop, pool):
    calls = []

    def handle(cents: str, _: HistoryTransaction):
        calls.append(cents)
        Order.objects.create(cents=cents)

    shop.start(handle)
    with ExitStack() as taken:
        for _ in range(SIZE):
            taken.enter_context(pool.connection()).execute("SET default_transaction_read_only = on")
    shop.assert_further_orders_are_booked()
    assert len(calls) == SIZE + 2


@pytest.mark.parametrize("handler", [plain, awaited])
def test_other_handler_leaves_read_only_connections_after_one_failure(shop, pool, handler):
    shop.start(handler)
    with ExitStack() as taken:
        for _ in range(SIZE):
            taken.enter_context(pool.connection()).execute("SET default_transaction_read_only = on")
    shop.order(SIZE)
    assert Order.objects.count() == SIZE


def test_job_on_another_thread_gets_a_working_connection(shop):
    async def handle(cents: str):
        await asyncio.to_thread(plain, cents)

    shop.start(handle)
    end_connections()
    shop.assert_further_orders_are_booked()


@pytest.mark.parametrize(("handler", "expected"), [(plain, 1), (awaited, 1), (atomic, 0)])
def test_call_pings_once_unless_it_is_atomic(shop, pool, handler, expected, monkeypatch):
    pings = []
    shop.start(handler)
    monkeypatch.setattr(pool, "check_connection", pings.append)
    shop.order(1)
    assert len(pings) == expected


def test_decoder_of_an_atomic_batch_gets_a_working_connection(shop):
    def decode(message):
        Order.objects.count()
        return message.body

    def book(orders: list[str], _: HistoryTransaction):
        Order.objects.bulk_create(Order(cents=cents) for cents in orders)

    shop.start(book, batch=2, decode=decode)
    end_connections()
    shop.assert_further_orders_are_booked()
