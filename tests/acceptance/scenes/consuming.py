"""Duplicate detection, selectors and batches."""

from jmsclient import Delivery
from tests.acceptance.catalogue import scene
from tests.acceptance.stage import expect, numbers, wait_for_runs
from tests.support.waiting import TIMEOUT


@scene
def duplicates_run_once_across_a_restart(stage):
    runs = []

    def book(order: str):
        runs.append(order)

    for orders in (["a", "a", "b"], ["b", "a", "c"]):
        stage.send(*orders)
        with stage.worker(book):
            wait_for_runs(runs, len(set(orders)))
    expect("runs", runs, ["a", "b", "c"])


@scene
def selector_leaves_other_messages_on_the_queue(stage):
    stage.require("selectors")
    runs = []

    def book(order: str):
        runs.append(order)

    for order, region, amount in [("a", "US", 50), ("b", "EU", 50), ("c", "EU", 5), ("d", "EU", 11)]:
        stage.send(order, properties={"region": region, "amount": amount})
    with stage.worker(book, selector="region = 'EU' AND amount > 10"):
        wait_for_runs(runs, 2)
    expect("runs", runs, ["b", "d"])
    expect("other messages", sorted(stage.texts(stage.source, 2)), ["a", "c"])


@scene
def batch_keeps_its_order_and_one_member_fails_alone(stage):
    sizes = []

    def book(orders: list[str], deliveries: list[Delivery]):
        sizes.append(len(orders))
        for order, delivery in zip(orders, deliveries, strict=True):
            delivery.send(stage.output, order)
            if order == "bad":
                delivery.fail(ValueError(order))

    stage.send("bad", *numbers(11))
    with stage.worker(book, batch=4, batch_wait=2):
        expect("output", stage.texts(stage.output, 11), numbers(11))
        expect("dead letters", stage.texts(stage.failed, 1), ["bad"])
    assert 1 < max(sizes) <= 4, f"expected batches of up to 4 messages, got {sizes}"


@scene
def batch_does_not_wait_during_a_backlog_with_a_large_message(stage):
    runs, backlog, batch = [], numbers(100), 20
    large = backlog[0].ljust(900_000)  # a batch of such messages would not fit into `buffer_bytes`

    def book(orders: list[str]):
        runs.extend(order.rstrip() for order in orders)

    stage.send(large, properties={"uuid": backlog[0]})
    stage.send(*backlog[1:])
    with stage.worker(book, batch=batch, batch_wait=2 * TIMEOUT, prefetch=batch):
        wait_for_runs(runs, len(backlog) - batch + 1)  # only an incomplete last batch may wait
    if remaining := len(backlog) - len(runs):
        runs += sorted(stage.texts(stage.source, remaining), key=int)
    expect("runs and remaining messages", runs, backlog)
