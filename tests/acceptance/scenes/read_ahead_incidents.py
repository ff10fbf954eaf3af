"""What read ahead leaves on the broker when its trigger stalls, stops or is killed. A Java client has a buffer of its own."""

import time
from dataclasses import replace
from itertools import pairwise

from jmsclient import Message
from jmsclient.destination import Persistence
from tests.acceptance.catalogue import scene
from tests.acceptance.scenes.interruptions import die
from tests.acceptance.scenes.read_ahead import filled_source
from tests.acceptance.stage import TIMEOUT, expect, numbers, wait_for_runs

STALL = 1.6
"""The seconds after which a Java client's prefetch has ended."""


def send_prices(stage, prices):
    with stage.connection.create_session() as session:
        session.create_producer(stage.source, persistent=False).send_many(prices)


@scene
def read_ahead_keeps_the_order_when_the_pace_changes(stage):
    """Without a history, a message whose delivery count had risen would be In Doubt instead of running."""
    source, prices, runs = filled_source(stage, prices=()), numbers(1500), []

    def show(price: str):
        runs.append(price)
        time.sleep(STALL if price == "100" else 0.01 * (100 < int(price) < 500))

    send_prices(stage, prices)
    for count in (350, len(prices)):
        with stage.worker(show, source, history=None):
            wait_for_runs(runs, count)
    stage.expect_order("runs", runs, prices)


@scene
def read_ahead_keeps_the_order_across_restarts(stage):
    """A quick worker returns a large prefetch to the broker. A slow worker then prefetches a part of it, and returns that too."""
    source, prices, runs = filled_source(stage, prices=()), numbers(1500), []

    def run_until(count, delay=0):
        def show(price: str):
            runs.append(int(price))
            time.sleep(delay)

        with stage.worker(show, source, history=None):
            wait_for_runs(runs, min(count, len(prices)))

    send_prices(stage, prices)
    for _ in range(3):  # a new JVM may be too slow for a large prefetch
        run_until(len(runs) + 30)
        run_until(len(runs) + 30, delay=0.007)
    run_until(len(prices))
    jumps = [(last, price) for last, price in pairwise([-1, *runs]) if price != last + 1]
    stage.expect_order(f"runs, with the jumps {jumps}", runs, list(map(int, prices)))


def die_while_reading_ahead(stage):
    source, runs = filled_source(stage, prices=()), []
    # With this option, AMQP brokers and IBM's client settle every message as they deliver it.
    if stage.connection.capabilities.commit_takes_delivered and "IBM" not in stage.connection.metadata.provider_name:
        source = replace(source, persistence=Persistence.NON)

    def show(message: Message):
        runs.append(message)
        time.sleep(TIMEOUT if message.persistent else 0.1)
        if len(runs) >= 22:
            die()

    with stage.worker(show, source, history=None, concurrency=4) as worker:
        worker.wait(TIMEOUT)


@scene
def read_ahead_loses_little_and_nothing_persistent_in_a_kill(stage):
    stage.require_other_processes()
    filled_source(stage, prices=())
    stage.send("first", "second")
    send_prices(stage, numbers(200))
    stage.run_until_killed(die_while_reading_ahead)
    stage.wait_for_returns()
    left = stage.drain(stage.source)
    expect("persistent messages", sorted(message.text for message in left if message.persistent), ["first", "second"])
    untouched = sum(not message.redelivered for message in left)
    assert untouched >= 120, f"only {untouched} of 200 messages were still undelivered after about 20 had run"
