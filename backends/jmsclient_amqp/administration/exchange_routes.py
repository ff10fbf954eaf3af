"""Chooses the exchange and routing key for message copies on RabbitMQ 4, which confirms only messages that reach a queue."""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.destination import Destination, Queue
from jmsclient.errors import InvalidDestinationError
from jmsclient.message import Content
from jmsclient_amqp.links.rabbitmq.declared_queues import DeclaredQueues, queue_path
from jmsclient_amqp.products.addresses import DEAD_LETTER_EXCHANGE, AddressFormat


def exchange_route(
    queues: DeclaredQueues,
    address_format: AddressFormat,
    destination: Destination,
    messages: Sequence[Content],
    deadline: float | None,
) -> Destination:
    """Return the address to which copies of `messages` are sent.

    `/dlx/QUEUE` stands for the dead letter exchange of that queue. If the exchange is given without a routing key, the messages'
    original key is used, as when the broker dead-letters them. Any other destination is returned unchanged.

    Raises:
        InvalidDestinationError: There is no dead letter exchange or common key, or the copies would return to their own queue.
    """
    if destination.name.startswith(DEAD_LETTER_EXCHANGE):
        exchange, key = _dead_letter_exchange(queues, destination.name.removeprefix(DEAD_LETTER_EXCHANGE), deadline)
    elif route := address_format.exchange(destination):
        exchange, key = route
    else:
        return destination
    origins = {_origin(message) for message in messages}
    if key is None:
        key, *other_keys = {original_key for _, original_key in origins} or {""}
        if other_keys:
            raise InvalidDestinationError(f"the messages have different routing keys; write /exchanges/{exchange}/KEY")
    if (exchange, key) in origins:
        raise InvalidDestinationError(
            f"exchange {exchange!r} would route the copy with key {key!r} back to its own queue; use another exchange or key"
        )
    return Queue(address_format.exchange_address(exchange, key) if exchange else queue_path(key))


def _dead_letter_exchange(queues: DeclaredQueues, name: str, deadline: float | None) -> tuple[str, str | None]:
    arguments = ((queues.get_queue(name, deadline) if name else None) or {}).get("arguments", {})
    exchange, key = arguments.get("x-dead-letter-exchange"), arguments.get("x-dead-letter-routing-key")
    if exchange is None:
        raise InvalidDestinationError(
            f"there is no queue {name!r} with the argument x-dead-letter-exchange; if a policy sets it, write /exchanges/NAME"
        )
    return exchange, key


def _origin(message: Content) -> tuple[str, str]:
    """Return the exchange and routing key by which a message reached its queue."""
    details = message.wire_details()
    annotations = {} if details is None else details.annotations
    return str(annotations.get("x-exchange", "")), str(annotations.get("x-routing-key", ""))
