"""Conformance checks for topics and subscriptions (Jakarta Messaging 3.1 sections 4.11, 8.3)."""

from __future__ import annotations

from contextlib import suppress
from itertools import compress
from typing import Any

import pytest

from jmsclient.destination import Topic
from jmsclient.errors import ConfigurationError, InvalidDestinationError, UnsupportedFeatureError
from jmsclient.testing.conformance.check import allowed_counts, check, optional_feature, require
from jmsclient.testing.conformance.check_context import CheckContext, RecordingSink
from jmsclient.transport.contract import ACCEPT, Receiver, SubscriptionKind


def subscription_name(context: CheckContext, kind: SubscriptionKind) -> str:
    return f"{kind}.{context.queue.name}"


def subscribe(
    context: CheckContext, topic: Topic, kind: SubscriptionKind = "topic", *, window: int = 50, **fields: Any
) -> tuple[Receiver, RecordingSink]:
    """Open a receiver on the topic, and request `window` messages."""
    name = None if kind == "topic" else subscription_name(context, kind)
    receiver, sink = context.open_receiver(queue=topic, kind=kind, name=name, **fields)
    receiver.request(window)
    return receiver, sink


def accept_and_close(context: CheckContext, receiver: Receiver, sink: RecordingSink) -> None:
    """Accept all received messages, and close the receiver."""
    receiver.settle(sink.arrivals, ACCEPT)
    context.session.flush(context.deadline)
    receiver.close(context.deadline)


@check("JM-4.2.3")
def each_receiver_of_a_topic_gets_what_is_sent_while_it_is_open(context: CheckContext) -> None:
    topic = context.harness.topic() if context.capabilities.topics else Topic(context.queue.name)
    with optional_feature(InvalidDestinationError, declared=context.capabilities.topics):
        first, first_sink = subscribe(context, topic)
    context.send("a", queue=topic)
    context.wait_for_arrivals(first_sink, 1)
    second, second_sink = subscribe(context, topic)
    context.send("b", "c", queue=topic)
    context.wait_for(
        lambda: len(first_sink.arrivals) >= 3 and len(second_sink.arrivals) >= 2, f"{first_sink.bodies} and {second_sink.bodies}"
    )
    assert (first_sink.bodies, second_sink.bodies) == (["a", "b", "c"], ["b", "c"])
    assert all(count in allowed_counts(context, 0) for count in first_sink.counts)
    accept_and_close(context, first, first_sink)
    accept_and_close(context, second, second_sink)


@check("JM-8.3.2")
def sharers_get_each_message_once(context: CheckContext) -> None:
    require(context.capabilities.shared_subscriptions, "shared_subscriptions")
    topic = context.harness.topic()
    first, first_sink = subscribe(context, topic, "shared", window=2)
    second, second_sink = subscribe(context, topic, "shared", window=2)
    context.send("a", "b", "c", "d", queue=topic)
    context.wait_for_arrivals(first_sink, 2)
    context.wait_for_arrivals(second_sink, 2)
    assert sorted(first_sink.bodies + second_sink.bodies) == ["a", "b", "c", "d"]
    accept_and_close(context, first, first_sink)
    accept_and_close(context, second, second_sink)


def assert_collects(context: CheckContext, kind: SubscriptionKind) -> None:
    """Assert that a durable subscription keeps messages until it is deleted, and that `keep_existing` protects them."""
    require(context.capabilities.durable_subscriptions, "durable_subscriptions")
    topic = context.harness.topic()
    name = subscription_name(context, kind)
    receiver, sink = subscribe(context, topic, kind)
    context.send("a", queue=topic)
    context.wait_for_arrivals(sink, 1)
    accept_and_close(context, receiver, sink)
    context.send("b", "c", queue=topic)
    if verifies := context.capabilities.verifies_subscriptions:
        with pytest.raises(ConfigurationError):
            subscribe(context, context.harness.topic(), kind, keep_existing=True)
    receiver, sink = subscribe(context, topic, kind, keep_existing=verifies)
    context.wait_for_arrivals(sink, 2)
    assert sink.bodies == ["b", "c"]
    accept_and_close(context, receiver, sink)
    with suppress(UnsupportedFeatureError):  # some providers can find a subscription only by its client id
        context.session.unsubscribe(name, context.deadline)
        with pytest.raises(InvalidDestinationError):
            context.session.unsubscribe(name, context.deadline)


@check("JM-8.3.3")
def a_durable_subscription_collects_until_it_is_unsubscribed(context: CheckContext) -> None:
    require(context.harness.has_client_id, "Harness.has_client_id")
    assert_collects(context, "durable")


@check("JM-8.3.4")
def a_shared_durable_subscription_collects_until_it_is_unsubscribed(context: CheckContext) -> None:
    require(context.capabilities.shared_subscriptions, "shared_subscriptions")
    assert_collects(context, "shared_durable")


@check("JMS-3.8")
def a_subscription_applies_its_selector(context: CheckContext) -> None:
    require(context.capabilities.topics, "topics")
    shared = context.capabilities.shared_subscriptions
    durable = context.capabilities.durable_subscriptions
    kinds: tuple[SubscriptionKind, ...] = ("topic", "shared", "shared_durable", "durable")
    for kind in compress(kinds, (True, shared, shared and durable, durable and context.harness.has_client_id)):
        topic = context.harness.topic()
        with optional_feature(declared=context.capabilities.selectors):
            receiver, sink = subscribe(context, topic, kind, selector="weight = 1")
        context.send("other", context.content("wanted", properties={"weight": 1}, destination=topic.address), queue=topic)
        assert context.wait_for_arrivals(sink, 1)[0].content.body() == "wanted", kind
        accept_and_close(context, receiver, sink)
        if "durable" in kind:
            with suppress(UnsupportedFeatureError):
                context.session.unsubscribe(subscription_name(context, kind), context.deadline)


@check("JM-8.3.1")
def no_local_omits_the_messages_of_its_connection(context: CheckContext) -> None:
    require(context.capabilities.topics, "topics")
    topic = context.harness.topic()
    with optional_feature():
        _, sink = subscribe(context, topic, no_local=True)
    context.send("own", queue=topic)
    context.send("foreign", queue=topic, session=context.open_session(context.connect()))
    assert context.wait_for_arrivals(sink, 1)[0].content.body() == "foreign"
