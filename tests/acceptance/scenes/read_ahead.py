"""Read ahead of non-persistent messages, and its close policies."""

import dataclasses
import threading
from queue import SimpleQueue

from jmsclient import Message, ReadAheadAllowed, ReadAheadClosePolicy, events
from jmsclient.destination import parse_destination
from tests.acceptance.catalogue import scene, scenes
from tests.acceptance.stage import TIMEOUT, TRIGGER, NotApplicable, expect, numbers, wait_for_runs, wait_until

PRICES = numbers(30)
TRIGGER_KINDS = {"serial": {}, "concurrent": {"concurrency": 3}, "batch": {"batch": 3}}
QUICK_CALLS = 17
"""The messages that run before the handlers block. A Java client begins its batches after 16."""


def filled_source(stage, policy=ReadAheadClosePolicy.DELIVER_ALL, prices=PRICES):
    """Send the prices to the source, and return the source with read ahead allowed."""
    queue = parse_destination(stage.source)
    queue = dataclasses.replace(queue, read_ahead_allowed=ReadAheadAllowed.YES, read_ahead_close_policy=policy)
    with stage.connection.create_session() as session:
        if session.create_consumer(queue).read_ahead.status.name != "YES":
            raise NotApplicable("a queue that allows read ahead")
    stage.send(*prices, persistent=False)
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


@scenes(
    {
        f"{kind}_trigger_stops_under_{policy.name.lower()}{suffix}": {
            "policy": policy,
            "settings": settings,
            "is_mixed": bool(suffix),
        }
        for policy in (ReadAheadClosePolicy.DELIVER_ALL, ReadAheadClosePolicy.DELIVER_CURRENT)
        for kind, settings in TRIGGER_KINDS.items()
        for suffix in ("", "_with_a_mixed_buffer")
    }
)
def stop_a_trigger_with_a_filled_buffer(stage, policy, settings, is_mixed):
    """Stop a trigger while all its handlers are blocked. Each message runs, is reported as discarded, or stays on the queue."""
    runs, late, blocked, discarded, proceed = [], [], [], [], threading.Event()
    delivers_all, persistent = policy is ReadAheadClosePolicy.DELIVER_ALL, ["persistent"] * is_mixed

    def show_all(messages: list[Message]):
        if proceed.is_set():
            late.extend(message.text for message in messages if not message.persistent)
        is_quick = len(runs) < QUICK_CALLS
        runs.extend(message.text for message in messages)
        if not is_quick:
            blocked.append(messages)
            proceed.wait(2 * TIMEOUT)

    def show(message: Message):
        show_all([message])

    def is_filled():
        # The buffer follows the handlers' pace. Under DELIVER_CURRENT it holds at least ten, which reach the persistent message.
        buffer = worker.triggers[TRIGGER].buffer
        has_fetched = delivers_all or buffer["fetched"] >= 26 + is_mixed
        return len(blocked) == settings.get("concurrency", 1) and buffer["buffered"] and has_fetched

    source = filled_source(stage, policy, PRICES[:26])
    stage.send(*persistent)
    stage.send(*PRICES[26:], persistent=False)
    worker = stage.worker(show_all if "batch" in settings else show, source, history=None, **settings)
    unsubscribe = events.subscribe(lambda event: event.name == "discarded" and discarded.extend(event.fields["message_ids"]))
    with worker:
        try:
            wait_until(is_filled, TIMEOUT, message=lambda: f"ran {runs}, and has the buffer {worker.triggers[TRIGGER].buffer}")
            worker.request_stop()
        finally:
            proceed.set()
        (report,) = worker.stop().triggers
    unsubscribe()
    stage.wait_for_returns()
    found = runs + [message.text for message in stage.drain(stage.source)]
    missing = {*PRICES, *persistent} - {*found}
    expect("messages that ran twice, or ran and stayed on the queue", sorted(found), sorted({*found}))
    expect("discarded messages in the report and the events", (report.discarded, len(discarded)), (len(missing), len(missing)))
    expect("lost messages", missing, set() if delivers_all else missing - {*persistent})
    if not delivers_all:
        expect("non-persistent messages that started after the stop request", late, [])
        expect("any message discarded", bool(missing), True)
