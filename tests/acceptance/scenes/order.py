"""Concurrency, and the order in which handlers run."""

import threading
import time

from jmsclient import Delivery, Done, Retry, TransientError, TriggerOptions, resolved_by
from tests.acceptance.catalogue import also_transacted, scene, scenes
from tests.acceptance.stage import SEVERAL_POLLS, TIMEOUT, TRIGGER, NotApplicable, expect, numbers, wait_for_runs, wait_until

EARLY_RESUMES = 25
"""More than the default delivery limit of any broker."""
RESTARTS = 12
"""More than the default delivery limit of Artemis and Classic."""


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


@scene
def parked_step_holds_its_key_until_its_lookup_finishes_it(stage):
    payments, runs, can_answer = [], [], threading.Event()

    def find(order: str):
        return Done() if can_answer.is_set() else None

    @resolved_by(find, after=TIMEOUT)
    def pay(order: str):
        payments.append(order)
        if order == "a0":
            raise TimeoutError("the answer was lost")

    def book(order: str, delivery: Delivery):
        delivery.once("pay", pay, order)
        runs.append(order)

    for order in ("a0", "a1", "a2", "b0"):
        stage.send(order, properties={"customer": order[0]})
    with stage.worker(book, concurrency=2, order_by="customer", in_doubt="run", history=stage.history_url):
        wait_until(lambda: runs and {"a1", "a2"} <= {*stage.parked()}, TIMEOUT, message=lambda: f"Ran {runs}")
        can_answer.set()
        wait_for_runs(runs, 4)
    expect("runs and payments", (runs, sorted(payments)), (["b0", "a0", "a1", "a2"], ["a0", "a1", "a2", "b0"]))
    expect("parked", stage.parked(), [])


@scenes(
    {
        "replicas_keep_the_order_of_a_key": {},
        "replicas_keep_the_order_with_a_respaced_selector": {"selectors": ("customer='Ada'", "customer = 'Ada'")},
    }
)
def expect_order_across_replicas(stage, selectors=(None, None)):
    if any(selectors):
        stage.require("selectors")
    runs, released = [], threading.Event()

    def book(order: str):
        runs.append(order)
        released.wait(TIMEOUT)

    old, new = (stage.worker(book, concurrency=2, prefetch=2, order_by="customer", selector=selector) for selector in selectors)
    with old:
        if old.triggers[TRIGGER].role is None:
            raise NotApplicable("a queue whose replicas can elect an active one")
        stage.send(*numbers(12), properties={"customer": "Ada"})
        wait_for_runs(runs, 1)
        with new:
            time.sleep(SEVERAL_POLLS)
            expect("runs while the first message is running", runs, ["0"])
            old.request_stop()
            released.set()
            wait_for_runs(runs, 12)
    stage.expect_order("runs", runs, numbers(12))


@scene
def suspended_trigger_outlasts_a_long_outage(stage):
    runs, failures = [], []

    def book(order: str):
        if order == "2" and len(failures) < EARLY_RESUMES:
            failures.append(order)
            raise TransientError(order)
        runs.append(order)

    if stage.target.redelivery_delay:
        raise NotApplicable("a redelivery delay of 0")
    stage.send(*numbers(12))
    with stage.worker(book, on_retry_failure="suspend", monitor=lambda: True, options=TriggerOptions(monitor_interval=0.02)):
        wait_for_runs(runs, 12)
    expect("runs", runs, numbers(12))


@also_transacted
@scene
def restarts_during_an_outage_cost_no_delivery(stage, *, transacted=False):
    runs, counts, checks, is_up = [], [], [], threading.Event()

    def book(order: str, delivery: Delivery):
        if not is_up.is_set():
            raise TransientError(order)
        counts.append(delivery.message.delivery_count)
        runs.append(order)

    def monitor():
        checks.append(None)
        return is_up.is_set()

    def deploy():
        options = TriggerOptions(monitor_interval=0.05)
        return stage.worker(book, transacted=transacted, on_retry_failure="suspend", monitor=monitor, options=options)

    stage.send(*numbers(8))
    for _ in range(RESTARTS):
        checks.clear()
        with deploy():
            wait_until(lambda: len(checks) > 1, TIMEOUT, message="The monitor is not called.")
    stage.wait_for_returns()
    is_up.set()
    with deploy():
        wait_for_runs(runs, 8)
    stage.expect_order("runs", runs, numbers(8))
    expect("messages with more than three deliveries", [count for count in counts if count > 3], [])


@scene
def restart_during_a_retry_keeps_the_order(stage):
    runs, has_failed = [], threading.Event()

    def book(order: str):
        if order == "10" and not has_failed.is_set():
            has_failed.set()
            raise TransientError(order)
        runs.append(order)

    stage.send(*numbers(20))
    with stage.worker(book, retry=Retry(1, first=20)) as worker:
        expect("the handler has failed", has_failed.wait(TIMEOUT), True)
        worker.stop(2)
    stage.wait_for_returns()
    with stage.worker(book):
        wait_for_runs(runs, 20)
    stage.expect_order("runs", runs, numbers(20))
