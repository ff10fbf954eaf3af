"""Read ahead of non-persistent messages, and its close policies."""

import dataclasses
import threading
from queue import SimpleQueue

from jmsclient import ReadAheadAllowed, ReadAheadClosePolicy
from jmsclient.destination import parse_destination
from tests.acceptance.catalogue import scene
from tests.acceptance.stage import TIMEOUT, NotApplicable, expect, numbers, wait_for_runs, wait_until

PRICES = numbers(30)


def filled_source(stage, policy=ReadAheadClosePolicy.DELIVER_ALL):
    """Send the prices to the source, and return the source with read ahead allowed."""
    queue = parse_destination(stage.source)
    queue = dataclasses.replace(queue, read_ahead_allowed=ReadAheadAllowed.YES, read_ahead_close_policy=policy)
    with stage.connection.create_session() as session:
        if session.create_consumer(queue).read_ahead.status.name != "YES":
            raise NotApplicable("a queue that allows read ahead")
    stage.send(*PRICES, persistent=False)
    return queue


def close_with_a_full_buffer(stage, policy):
    """Close a consumer during its listener's first call, and return the texts that the listener got."""
    seen, consumers, closing = [], SimpleQueue(), threading.Event()

    def listen(message):
        seen.append(message.text)
        if len(seen) == 1:
            consumers.get(timeout=2 * TIMEOUT).close()
            closing.set()

    with stage.connection.create_session() as session:
        consumer = session.create_consumer(filled_source(stage, policy), listener=listen)
        wait_until(
            lambda: seen and consumer.read_ahead.buffered_taken == len(PRICES) - 1, TIMEOUT, message=consumer.read_ahead.explain
        )
        consumers.put(consumer)
        expect("closed by the listener", closing.wait(TIMEOUT), True)
        consumer.close()
    return seen


@scene
def deliver_all_empties_the_read_ahead_buffer(stage):
    expect("delivered", close_with_a_full_buffer(stage, ReadAheadClosePolicy.DELIVER_ALL), PRICES)


@scene
def deliver_current_discards_the_read_ahead_buffer(stage):
    expect("delivered", close_with_a_full_buffer(stage, ReadAheadClosePolicy.DELIVER_CURRENT), PRICES[:1])


@scene
def trigger_reads_ahead_in_order(stage):
    runs = []

    def show(price: str):
        runs.append(price)

    with stage.worker(show, filled_source(stage), history=None):
        wait_for_runs(runs, len(PRICES))
        stage.send("persistent")
        wait_for_runs(runs, len(PRICES) + 1)
    expect("runs", runs, [*PRICES, "persistent"])
