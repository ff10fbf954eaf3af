"""A cautious history relies on Classic's redelivered mark, which a lost connection sets, but not a stop or a broker restart."""

import threading
from uuid import uuid4

import fakeredis
import pytest

from jmsclient import Delivery, Worker, connect
from jmsclient.history.redis.store import RedisHistory
from tests.support.environment import needs_lua
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.rule("TR-53"), needs_lua]


class Shop:
    """A queue with one order, and a new Redis history. The first run of the order waits for `proceed`."""

    def __init__(self, url):
        self.url, self.queue, self.runs = url, f"live.{uuid4().hex}", []
        self.proceed, self.redis = threading.Event(), fakeredis.FakeServer()
        self.history = RedisHistory(fakeredis.FakeRedis(server=self.redis))
        self.send("order")

    def send(self, text):
        with connect(self.url) as connection:
            connection.send(self.queue, text)

    def worker(self, url):
        worker = Worker(url, history=self.history)

        @worker.trigger(self.queue, name="orders", lease=1)
        def book(order: str, delivery: Delivery):
            assert delivery.message.delivery_count == -1
            self.runs.append(order)
            self.proceed.wait(TIMEOUT)

        return worker

    def outcome(self, *, loses_entries):
        """Let another worker process the queue and a new message. Return the runs of the order, and the parked reasons."""
        self.redis.connected = True
        if loses_entries:
            fakeredis.FakeRedis(server=self.redis).flushall()
        self.send("last")
        with self.worker(self.url):
            wait_until(lambda: "last" in self.runs)
        return self.runs.count("order"), [parked.reason for parked in self.history.in_doubt("orders")]


def test_message_is_in_doubt_after_a_lost_connection_and_a_lost_entry(classic_url, start_proxy):
    shop, proxy = Shop(classic_url), start_proxy(classic_url)
    with shop.worker(proxy.url) as worker:
        wait_until(lambda: shop.runs)
        proxy.cut()
        worker.request_stop()
        shop.proceed.set()
    assert shop.outcome(loses_entries=True) == (1, ["history_lost"])


@pytest.mark.full
@pytest.mark.parametrize(("loses_entries", "expected"), [(False, (1, ["abandoned"])), (True, (2, []))])
def test_only_the_entry_protects_a_message_after_a_stop_during_a_history_outage(classic_url, loses_entries, expected):
    shop = Shop(classic_url)
    with shop.worker(classic_url) as worker:
        wait_until(lambda: shop.runs)
        shop.redis.connected = False
        worker.request_stop()
        shop.proceed.set()
        worker.stop(timeout=1)
    assert shop.outcome(loses_entries=loses_entries) == expected


@pytest.mark.full
@pytest.mark.parametrize(("loses_entries", "expected"), [(False, (1, [])), (True, (2, []))])
def test_only_the_entry_protects_a_message_after_a_broker_restart(classic, loses_entries, expected):
    shop = Shop(classic.url)
    try:
        with shop.worker(classic.url) as worker:
            wait_until(lambda: shop.runs)
            classic.kill()
            worker.request_stop()
            shop.proceed.set()
    finally:
        classic.stop()
        classic.start()
    assert shop.outcome(loses_entries=loses_entries) == expected
