"""A cluster sends new messages only to nodes with a consumer, so a trigger must have one exactly while it is running."""

import threading
import time

from tests.acceptance.catalogue import also_transacted, scene
from tests.acceptance.stage import (
    SEVERAL_POLLS,
    TIMEOUT,
    TRIGGER,
    NotApplicable,
    expect,
    ignore,
    numbers,
    wait_for_runs,
    wait_until,
)


def expect_whole_trickle(stage, source=None, **settings):
    """Send single messages to an idle trigger, then while all its handlers are busy, and then while it catches up."""
    runs, released = [], threading.Event()

    def book(order: str):
        runs.append(order)
        released.wait(TIMEOUT)

    with stage.worker(book, source, **settings):
        for order in numbers(4):
            time.sleep(SEVERAL_POLLS)
            stage.send(order, to=source)
        released.set()
        stage.send("4", "5", to=source)
        expect("messages left on the senders' node", stage.stranded(), [])
        wait_for_runs(runs, 6)
    expect("runs", sorted(runs) if "concurrency" in settings else runs, numbers(6))


@also_transacted
@scene
def trickle_runs_whole_and_in_order(stage, **settings):
    expect_whole_trickle(stage, **settings)


@also_transacted
@scene
def trickle_reaches_concurrent_handlers(stage, **settings):
    expect_whole_trickle(stage, concurrency=2, **(settings or {"prefetch": 2}))


@scene
def trickle_reaches_a_durable_subscription_in_order(stage):
    topic, name = stage.subscription()
    if node := stage.other_node:  # only a node that has the subscription can keep its messages
        with node.worker(ignore, topic, subscription=name):
            pass
    expect_whole_trickle(stage, topic, subscription=name)
    if node:
        node.cli("subscriptions", "unsubscribe", name, "--topic", topic, "--yes")


def expect_no_attraction(stage, **settings):
    node, runs, sent = stage.other_node, [], []

    def book(order: str):
        runs.append(order)

    def send(connection):
        stage.announce_to(node)
        sent.append(order := str(len(sent)))
        connection.send(stage.source, order)

    with stage.worker(book, **settings) as worker:
        send(node.connection)
        wait_for_runs(runs, 1)
        worker.triggers[TRIGGER].suspend()
        # The consumers close in the background, so the first few messages may still be forwarded.
        wait_until(lambda: send(node.connection) or stage.stranded(), TIMEOUT, message=f"With {settings}, all were forwarded.")
        time.sleep(SEVERAL_POLLS)
        send(node.connection)
        expect(f"messages left for the other node's workers with {settings}", stage.stranded(), sent[-2:])
        runs += node.texts(stage.source, 2)
        node.announce_to(stage)
        worker.triggers[TRIGGER].resume()
        for connection in (stage.connection, node.connection):
            send(connection)
            wait_for_runs(runs, len(sent))
    expect(f"runs with {settings}", sorted(runs, key=int), sent)


@scene
def suspended_trigger_attracts_no_messages_from_another_node(stage):
    if not stage.other_node:
        raise NotApplicable("a second node of a cluster")
    for settings in ({}, {"concurrency": 2}, {"concurrency": 2, "transacted": True}):
        expect_no_attraction(stage, **settings)
