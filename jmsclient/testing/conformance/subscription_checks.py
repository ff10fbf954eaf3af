"""Conformance checks for topics and for subscriptions without a client id (Jakarta Messaging 3.1 sections 4.11, 8.3)."""

from __future__ import annotations

import pytest

from jmsclient.destination import Topic
from jmsclient.errors import InvalidDestinationError, UnsupportedFeatureError
from jmsclient.testing.conformance.check import allowed_counts, check
from jmsclient.testing.conformance.check_context import CheckContext, RecordingSink
from jmsclient.transport.contract import ACCEPT, Receiver, ReceiverSpec, SubscriptionKind

NAME_PREFIX = "conformance"


def subscribe(
    context: CheckContext, topic: Topic, kind: SubscriptionKind = "topic", *, window: int = 50
) -> tuple[Receiver, RecordingSink]:
    """Open a receiver on the topic, and request `window` messages."""
    sink = RecordingSink()
    context.sinks.append(sink)
    name = None if kind == "topic" else f"{NAME_PREFIX}.{topic.name}"
    spec = ReceiverSpec(destination=topic, kind=kind, name=name)
    receiver = context.session.open_receiver(spec, sink, context.deadline)
    receiver.request(window)
    return receiver, sink


def accept_and_close(context: CheckContext, receiver: Receiver, sink: RecordingSink) -> None:
    """Accept all received messages, and close the receiver."""
    receiver.settle(sink.arrivals, ACCEPT)
    context.session.flush(context.deadline)
    receiver.close(context.deadline)


@check("JM-4.2.3")
def each_receiver_of_a_topic_gets_what_is_sent_while_it_is_open(context: CheckContext) -> None:
    if not context.capabilities.topics:
        return
    topic = context.harness.topic()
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
    if not (context.capabilities.topics and context.capabilities.shared_subscriptions):
        return
    topic = context.harness.topic()
    first, first_sink = subscribe(context, topic, "shared", window=2)
    second, second_sink = subscribe(context, topic, "shared", window=2)
    context.send("a", "b", "c", "d", queue=topic)
    context.wait_for_arrivals(first_sink, 2)
    context.wait_for_arrivals(second_sink, 2)
    assert sorted(first_sink.bodies + second_sink.bodies) == ["a", "b", "c", "d"]
    accept_and_close(context, first, first_sink)
    accept_and_close(context, second, second_sink)


@check("JM-8.3.4")
def a_shared_durable_subscription_collects_until_it_is_unsubscribed(context: CheckContext) -> None:
    capabilities = context.capabilities
    if not (capabilities.topics and capabilities.shared_subscriptions and capabilities.durable_subscriptions):
        return
    topic = context.harness.topic()
    name = f"{NAME_PREFIX}.{topic.name}"
    receiver, sink = subscribe(context, topic, "shared_durable")
    context.send("a", queue=topic)
    context.wait_for_arrivals(sink, 1)
    accept_and_close(context, receiver, sink)
    context.send("b", "c", queue=topic)
    receiver, sink = subscribe(context, topic, "shared_durable")
    context.wait_for_arrivals(sink, 2)
    assert sink.bodies == ["b", "c"]
    accept_and_close(context, receiver, sink)
    try:
        context.session.unsubscribe(name, context.deadline)
    except UnsupportedFeatureError:  # some providers can find a subscription only by its client id
        return
    with pytest.raises(InvalidDestinationError):
        context.session.unsubscribe(name, context.deadline)
