"""Probes topics and subscriptions, and how a broker confirms a message that has no subscriber."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from jmsclient.destination import Topic
from jmsclient.errors import InvalidDestinationError, JmsClientError, SendError
from jmsclient.transport.contract import ACCEPT, Transport
from jmsclient_amqp.probing.harness import LONG_WAIT, SHORT_WAIT, ProbeHarness
from jmsclient_amqp.probing.observation import EarlierResults, Observation, Observations, not_measured, refused, summarize_error

TOPIC_QUESTIONS: Final = {
    "topics": "topics",
    "releases_unheard": "does not confirm sends to a topic without subscribers",
    "durable_subscriptions": "durable subscriptions",
    "shared_subscriptions": "shared subscriptions",
}


def probe_topics(harness: ProbeHarness, earlier: EarlierResults) -> Observations:
    """Measure the support for topics and subscriptions, and whether a message without subscribers is confirmed."""
    topic = Topic(f"jmsclient.probe.{harness.token}.topic")
    if harness.administration is not None:
        harness.administration.create_topic(topic.name)
    observations = {"topics": _run_on_own_connection(harness, _probe_publish, topic)}
    if observations["topics"].value:
        observations["releases_unheard"] = _probe_no_subscribers(harness, topic)
        observations["durable_subscriptions"] = _run_on_own_connection(harness, _probe_durable, topic)
        observations["shared_subscriptions"] = _run_on_own_connection(harness, _probe_shared, topic)
    if harness.administration is not None:
        with suppress(JmsClientError):  # on some brokers, a topic is not an object that can be deleted
            harness.administration.delete_destination(topic)
    return dict.fromkeys(TOPIC_QUESTIONS, Observation(None, "not measured without a topic")) | observations


def _run_on_own_connection(
    harness: ProbeHarness, scenario: Callable[[ProbeHarness, Transport, Topic], Observation], topic: Topic
) -> Observation:
    """Run a scenario on a new connection with a client id."""
    transport = harness.connect(client_id=f"jmsclient.probe.{harness.token}")
    try:
        return scenario(harness, transport, topic)
    except JmsClientError as error:
        lacks_topic = scenario is _probe_publish and isinstance(error, InvalidDestinationError)  # none is created on first use
        return not_measured(error) if lacks_topic else refused(error)
    finally:
        with suppress(JmsClientError):
            transport.close(harness.deadline())


def _probe_publish(harness: ProbeHarness, transport: Transport, topic: Topic) -> Observation:
    with (
        harness.open_receiver(transport, destination=topic, kind="topic") as first,
        harness.open_receiver(transport, destination=topic, kind="topic") as second,
    ):
        for subscriber in (first, second):
            subscriber.receiver.request(2)
        harness.send(to=topic)
        copies = len(
            first.take(1, LONG_WAIT, credit=0) + second.take(1, LONG_WAIT, credit=0) + first.take(1, SHORT_WAIT / 2, credit=0)
        )
    return Observation(copies == 2, f"two subscribers got {copies} copies of a message")


def _probe_no_subscribers(harness: ProbeHarness, topic: Topic) -> Observation:
    try:
        harness.send(to=topic)
    except SendError as error:
        return Observation(True, f"not confirmed: {summarize_error(error)}")
    return Observation(False, "confirmed and discarded")


def _probe_durable(harness: ProbeHarness, transport: Transport, topic: Topic) -> Observation:
    name = f"durable.{harness.token}"
    spec: dict[str, Any] = {"destination": topic, "kind": "durable", "name": name}
    with harness.open_receiver(transport, **spec):
        pass
    harness.send(to=topic)
    with harness.open_receiver(transport, **spec) as subscriber:
        arrivals = subscriber.take(1, LONG_WAIT)
        subscriber.settle(arrivals, ACCEPT)
    session = transport.open_session(transacted=False, deadline=harness.deadline())
    session.unsubscribe(name, harness.deadline())
    return Observation(bool(arrivals), f"a message sent while the subscriber was offline was {'kept' if arrivals else 'lost'}")


def _probe_shared(harness: ProbeHarness, transport: Transport, topic: Topic) -> Observation:
    spec: dict[str, Any] = {"destination": topic, "kind": "shared", "name": f"shared.{harness.token}"}
    with harness.open_receiver(transport, **spec) as first, harness.open_receiver(transport, **spec) as second:
        for subscriber in (first, second):
            subscriber.receiver.request(8)
        harness.send(8, to=topic)
        copies = len(first.take(8, SHORT_WAIT, credit=0)) + len(second.take(8, SHORT_WAIT, credit=0))
    return Observation(copies == 8, f"two consumers of one subscription got {copies} copies of 8 messages")
