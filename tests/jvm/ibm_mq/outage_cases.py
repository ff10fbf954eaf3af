"""The tutorial's service goes through its provider's outage with restarts, on a queue of the IBM MQ double with BOTHRESH(3)."""

import json
from contextlib import ExitStack

import pytest

from jmsclient import Delivery, Done, NotDone, Retry, TransientNoEffectError, TriggerOptions, Worker, resolved_by
from jmsclient.history import open_history
from tests.jvm.ibm_mq.fixtures import QUICK_URL, put
from tests.support.waiting import wait_until

RESTARTS = 6
"""Enough for each replica to be replaced as often as the threshold."""
CUSTOMERS = ("Ada", "Bob", "Cy")


class Carrier:
    """A provider that loses its answer to the first order, and then refuses connections until `is_up` is set."""

    def __init__(self):
        self.is_up = False
        self.bought = []

    def find(self, order: dict) -> Done[None] | NotDone:
        if not self.is_up:
            raise ConnectionRefusedError
        return Done(None) if order in self.bought else NotDone()

    def buy(self, order: dict) -> None:
        if self.bought and not self.is_up:
            raise TransientNoEffectError("nothing was sent")
        self.bought.append(order)
        if not self.is_up:
            raise OSError("503")


def deploy(carrier, history):
    worker = Worker(QUICK_URL, name="parcels", history=history)
    breaker = {
        "retry": Retry(1, first=0.01),
        "on_retry_failure": "suspend",
        "monitor": lambda: carrier.is_up,
        "options": TriggerOptions(monitor_interval=0.05),
    }

    @resolved_by(carrier.find, after=1)
    def buy(order: dict) -> None:
        carrier.buy(order)

    @worker.trigger("ORDERS", name="ship", id_from="body.id", in_doubt="run", concurrency=8, order_by="body.customer", **breaker)
    def ship(order: dict, delivery: Delivery):
        delivery.once("buy", buy, order)

    return worker


@pytest.mark.parametrize("replicas", [1, 2])
def test_outage_with_restarts_stays_below_the_threshold(manager, backout, tmp_path, replicas):
    backout.define("ORDERS", 3, "BACKOUT")
    carrier, url, orders = Carrier(), f"sqlite:{tmp_path / 'history.db'}", []

    def send(*customers):
        for customer in customers:
            orders.append({"id": len(orders), "customer": customer})
            put("ORDERS", json.dumps(orders[-1]))

    with ExitStack() as stack, open_history(url, namespace="parcels") as history:
        workers = [stack.enter_context(deploy(carrier, url)) for _ in range(replicas)]
        send("Ada", "Ada", "Ada")  # one parked order and two followers
        wait_until(lambda: len(list(history.list_parked())) == 3)
        for _ in range(RESTARTS):
            send(*CUSTOMERS)
            wait_until(lambda: workers[0].triggers["ship"].reason == "retry_failure")
            workers.pop(0).stop()
            workers.append(stack.enter_context(deploy(carrier, url)))
        carrier.is_up = True
        wait_until(lambda: len(carrier.bought) + manager.depth("BACKOUT") >= len(orders) and not list(history.list_parked()))
    assert (manager.depth("BACKOUT"), manager.depth("DLQ")) == (0, 0)
    assert sorted(carrier.bought, key=lambda order: order["customer"]) == sorted(orders, key=lambda order: order["customer"])
