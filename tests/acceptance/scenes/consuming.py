"""Duplicate detection, selectors and batches."""

import time
from contextlib import ExitStack, suppress

from jmsclient import ConfigurationError, Delivery
from tests.acceptance.catalogue import scene
from tests.acceptance.stage import SEVERAL_POLLS, NotApplicable, expect, needing_right, numbers, wait_for_runs
from tests.support.waiting import TIMEOUT, wait_until

# For each header: a condition, the headers of a message that meets it, and a condition that this message does not meet.
_HEADER_CASES = {
    "JMSDeliveryMode": ("= 'NON_PERSISTENT'", {"persistent": False}, "= 'PERSISTENT'"),
    "JMSPriority": ("BETWEEN 7 AND 9", {"priority": 8}, "< 7"),
    "JMSMessageID": ("LIKE 'ID:%'", {}, "NOT LIKE 'ID:%'"),
    "JMSTimestamp": ("> 1000", {}, "< 1000"),
    "JMSCorrelationID": ("= 'c1'", {"correlation_id": "c1"}, "= 'c2'"),
    "JMSType": ("IN ('alarm', 'page')", {"type": "alarm"}, "= 'order'"),
}
_HEADER_SELECTOR = " OR ".join(
    f"(subject = '{header}' AND {header} {met}) OR (subject = 'not {header}' AND {header} {unmet})"
    for header, (met, _, unmet) in _HEADER_CASES.items()
)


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
def selector_negates_a_whole_comparison(stage):
    stage.require("selectors")
    runs, selector = [], "NOT region = 'EU' AND NOT amount BETWEEN 1 AND 9 AND NOT region IS NULL"

    def book(order: str):
        runs.append(order)

    for order, region, amount in [("a", "EU", 50), ("b", "US", 5), ("c", "US", 50)]:
        stage.send(order, properties={"region": region, "amount": amount})
    with stage.worker(book, selector=selector):
        wait_for_runs(runs, 1)
    expect("runs", runs, ["c"])
    expect("other messages", sorted(stage.texts(stage.source, 2)), ["a", "b"])


def send_header_cases(stage, destination):
    """For each header, send a message that `_HEADER_SELECTOR` rejects. Then send one that it selects."""
    for prefix in ("not ", ""):
        for header, (_, headers, _) in _HEADER_CASES.items():
            stage.send(prefix + header, to=destination, properties={"subject": prefix + header}, **headers)


def expect_headers(runs, headers):
    wait_until(lambda: set(headers) <= set(runs), TIMEOUT, message=lambda: f"Not selected by {sorted(set(headers) - set(runs))}.")
    time.sleep(SEVERAL_POLLS)
    expect("selected messages", sorted(runs), sorted(headers))


@scene
def selector_matches_each_header_on_a_queue(stage):
    stage.require("selectors")
    runs = []

    def page(subject: str):
        runs.append(subject)

    send_header_cases(stage, stage.source)
    with stage.worker(page, selector=_HEADER_SELECTOR):
        expect_headers(runs, _HEADER_CASES)
    stage.wait_for_returns()
    expect("other messages", sorted(stage.texts(stage.source, 6)), sorted(f"not {header}" for header in _HEADER_CASES))


def live_feed(stage, handler, **settings):
    """Return a worker on the topic without a subscription. It reads ahead if the broker would otherwise drop bursts."""
    topic = stage.target.topic
    if stage.connection.capabilities.topic_backlog_limit:
        topic, settings["non_persistent"] = f"{topic}{'&' if '?' in topic else '?'}readAheadAllowed=1", "read_ahead"
    return stage.worker(handler, topic, subscription=None, **settings)


@scene
def live_feed_runs_unless_the_broker_would_drop_its_bursts(stage):
    stage.require("topics")
    if (topic := stage.target.topic) is None:
        raise NotApplicable("TOPIC")
    runs = []

    def show(price: str):
        runs.append(price)

    with ExitStack() as stack:
        with needing_right("create a subscription"):
            if stage.connection.capabilities.topic_backlog_limit:
                with suppress(ConfigurationError), stage.worker(show, topic, subscription=None):
                    raise AssertionError("a feed that does not read ahead has started")
            stack.enter_context(live_feed(stage, show))
        with needing_right("send to the topic"):
            stage.send("tea", to=topic)
        wait_for_runs(runs, 1)
    expect("handler runs", runs, ["tea"])
    expect("a warning of lost bursts", "no_subscription" in stage.events, bool(stage.connection.capabilities.topic_backlog_limit))


@scene
def selector_matches_each_header_on_a_topic(stage):
    stage.require("selectors", "topics")
    if (topic := stage.target.topic) is None:
        raise NotApplicable("TOPIC")
    runs = []

    def page(subject: str):
        runs.append(subject)

    with ExitStack() as stack:
        with needing_right("create a subscription"):
            stack.enter_context(live_feed(stage, page, selector=_HEADER_SELECTOR))
        with needing_right("send to the topic"):
            send_header_cases(stage, topic)
        expect_headers(runs, _HEADER_CASES)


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
