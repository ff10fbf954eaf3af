"""Uses Artemis's queue listing to check that a send reaches a queue, because Artemis also confirms unrouted messages."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from jmsclient.destination import Destination, Queue, Topic, display_name
from jmsclient.message import Content
from jmsclient.transport.brokers.artemis_queues import QueueDefinition, check_selectors
from jmsclient.transport.contract import NotAQueueError
from jmsclient_amqp.administration.artemis.control import ArtemisControl


def find_route(
    control: ArtemisControl, destination: Destination, messages: Sequence[Content], *, check_addresses: bool
) -> Destination | None:
    """Return the address through which `messages` reach the consumers of `destination`, or None if it has no queue of its own.

    Raises:
        NotAQueueError: The queue may discard one of the messages, or the address has only subscriptions.
        ConfigurationError: The user may not list queues.
    """
    address, _, name = destination.name.rpartition("::")
    queues = [] if address else control.list_all("listQueues", "address", name)
    if anycast := [queue for queue in queues if queue["routingType"] == "ANYCAST"]:
        _check_stored(destination, anycast, messages)
        return destination
    queues_with_name = control.list_all("listQueues", "name", name)
    if queues_with_name and address not in ("", queues_with_name[0]["address"]):
        if not check_addresses:  # the user has said that the address leads to this queue
            _check_stored(destination, queues_with_name, messages)
        return None
    if queues_with_name:
        _check_stored(destination, queues_with_name, messages)
        # The routing type must match the queue's type, even if the name is fully qualified.
        kind = Queue if queues_with_name[0]["routingType"] == "ANYCAST" else Topic
        return kind(f"{queues_with_name[0]['address']}::{name}")
    if queues:
        raise NotAQueueError.of(destination)
    return None


def find_queue(control: ArtemisControl, name: str) -> QueueDefinition | None:
    """Return the queue with this name, or None. Raises ConfigurationError if the user may not list queues."""
    for queue in control.list_all("listQueues", "name", name):
        return QueueDefinition(queue["address"], is_subscription=queue["routingType"] != "ANYCAST", selector=queue.get("filter"))
    return None


def _check_stored(destination: Destination, queues: Sequence[Mapping[str, Any]], messages: Sequence[Content]) -> None:
    if any(queue.get("purgeOnNoConsumers") == "true" or queue.get("enabled") == "false" for queue in queues):
        raise NotAQueueError(
            f"{display_name(destination)} is disabled or purges itself without consumers, so it may discard a message"
        )
    check_selectors(destination, [queue.get("filter") for queue in queues], messages)
