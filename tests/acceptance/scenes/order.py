"""Concurrency, and the order in which handlers run."""

import threading

from jmsclient import Delivery, Retry, TransientError
from tests.acceptance.catalogue import scene
from tests.acceptance.stage import TIMEOUT, expect, numbers, wait_for_runs


@scene
def slow_handler_does_not_hold_up_the_others(stage):
    runs, released = [], threading.Event()

    def book(order: str):
        if order == "slow":
            released.wait(TIMEOUT)
        runs.append(order)

    stage.send("slow", *numbers(20))
    with stage.worker(book, concurrency=3):
        wait_for_runs(runs, 20)
        released.set()
    expect("last run", runs.pop(), "slow")
    expect("other runs", sorted(runs, key=int), numbers(20))


@scene
def messages_with_one_key_keep_their_order(stage):
    runs, orders = [], [customer + number for number in numbers(8) for customer in "abc"]

    def book(order: str, delivery: Delivery):
        if order in ("a0", "b3") and delivery.attempt == 1:
            raise TransientError(order)
        runs.append(order)

    for order in orders:
        stage.send(order, properties={"customer": order[0]})
    with stage.worker(book, concurrency=3, order_by="customer", retry=Retry(1, first=0.1)):
        wait_for_runs(runs, len(orders))
    expect("runs by customer", sorted(runs, key=lambda order: order[0]), sorted(orders))
