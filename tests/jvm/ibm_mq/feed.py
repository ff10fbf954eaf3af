"""A feed of non-persistent prices that is longer than jmsclient's buffer and the client's buffer together."""

import threading

import jpype

from jmsclient import ConsumerOptions, TriggerOptions, Worker
from tests.jvm.ibm_mq.fixtures import QUICK_URL, put
from tests.support.waiting import TIMEOUT, wait_until

PRICES = [f"{number:03}" for number in range(200)]
WINDOW = 10
"""The size of jmsclient's buffer."""
CLIENT_BUFFER = 40
"""The number of prices that fit into the client's buffer."""


def source(policy="DELIVER_ALL"):
    return f"PRICES?readAheadAllowed=YES&persistence=NON&readAheadClosePolicy={policy}"


def put_prices(prices=PRICES):
    """Put the prices, each with its text as its id."""
    jpype.JClass("ReadAheadBuffer").maxBytes.set(CLIENT_BUFFER * len(PRICES[0]))
    for price in prices:
        put("PRICES", price, Persistence=0, MsgId=price.encode().ljust(24))


class Reader:
    """A handler or listener that blocks from the price `blocks_at` on, until `proceed` is set."""

    def __init__(self, blocks_at=PRICES[0]):
        self.seen, self.proceed, self._blocks_at = [], threading.Event(), blocks_at

    def read(self, price):
        self.seen.append(price)
        if price >= self._blocks_at:
            assert self.proceed.wait(2 * TIMEOUT)

    def worker(self, policy="DELIVER_ALL", history=None, **settings):
        """Return a worker whose trigger `prices` reads the feed."""

        def show(price: str):
            self.read(price)

        def show_all(prices: list[str]):
            for price in prices:
                self.read(price)

        worker, options = Worker(QUICK_URL, history=history), TriggerOptions(read_ahead_messages=WINDOW)
        worker.trigger(source(policy), name="prices", options=options, **settings)(show_all if "batch" in settings else show)
        return worker

    def consumer(self, session, policy="DELIVER_ALL"):
        """Return a consumer whose listener reads the feed."""
        options = ConsumerOptions(read_ahead_messages=WINDOW)
        return session.create_consumer(source(policy), listener=lambda message: self.read(message.text), options=options)

    def wait_for_full_buffers(self, fetched):
        """Wait until the reader is blocked, jmsclient has `fetched()` a window of prices, and more are in the client's buffer."""
        client_buffer = jpype.JClass("ReadAheadBuffer")

        def are_full():
            is_blocked = self._blocks_at in self.seen
            return is_blocked and WINDOW <= fetched() <= client_buffer.delivered.get() and client_buffer.held.get() > WINDOW

        wait_until(are_full, message=lambda: f"saw {self.seen}, fetched {fetched()}, and the client has {client_buffer.held}")
