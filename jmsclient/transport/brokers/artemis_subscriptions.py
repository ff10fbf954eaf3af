"""Checks a send to Artemis's `topic:///TOPIC::QUEUE`, for every client of that broker.

If the subscription is missing, Artemis creates one that nobody reads. It confirms and discards the message if the queue is no
subscription, or belongs to another address. Only a management request shows a missing queue, because any link would create it.
"""

from __future__ import annotations

from jmsclient.destination import Destination, display_name
from jmsclient.transport.brokers.artemis_queues import (
    OTHER_ADDRESS,
    OTHER_ROUTING_TYPE,
    SEPARATOR,
    QueueDefinition,
    check_address,
    is_other_kind,
)
from jmsclient.transport.contract import NotAQueueError


def check_listed_subscription(destination: Destination, queue: QueueDefinition | None, *, check_addresses: bool) -> None:
    """Raise NotAQueueError unless a send to this topic reaches `queue`, which is None if the broker has no queue of that name."""
    if queue is None:
        raise _missing_error(destination)
    if check_addresses:
        check_address(destination, queue.address)
    if not queue.is_subscription:
        raise _queue_error(destination)


def check_probed_subscription(destination: Destination, refusal: str, *, check_addresses: bool) -> None:
    """Raise NotAQueueError if the broker's `refusal` of a subscriber shows that it would discard a send to this topic."""
    if OTHER_ROUTING_TYPE in refusal:
        raise _queue_error(destination)
    if check_addresses and is_other_kind(refusal):  # the address has no subscription at all
        raise _missing_error(destination)
    if check_addresses and OTHER_ADDRESS in refusal:
        check_address(destination, destination.name.partition(SEPARATOR)[2])  # a wildcard's queue may be named like its address


def _missing_error(destination: Destination) -> NotAQueueError:
    topic, _, name = destination.name.partition(SEPARATOR)
    return NotAQueueError(
        f"{display_name(destination)}: the topic {topic!r} has no subscription {name!r}, so no subscriber would get the "
        "message; check the name, or start the subscriber first"
    )


def _queue_error(destination: Destination) -> NotAQueueError:
    return NotAQueueError(
        f"{display_name(destination)} is not a subscription but a queue, so Artemis would discard the message; "
        f"send to queue:///{destination.name}"
    )
