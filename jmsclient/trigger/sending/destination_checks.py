"""Warns at a trigger's start about broker settings that would otherwise cause trouble only when a message fails."""

from __future__ import annotations

import logging
from contextlib import suppress

from jmsclient.clock import Clock
from jmsclient.destination import Destination, Queue, display_name
from jmsclient.errors import ConfigurationError, JmsClientError
from jmsclient.events import emit
from jmsclient.transport.contract import Transport
from jmsclient.trigger.declaration.spec import Declaration

CHECK_TIMEOUT = 10.0


def check_destinations(declaration: Declaration, transport: Transport, clock: Clock) -> None:
    """Check the error destination and the queue's delivery limit. Skip a check if the broker does not respond."""
    deadline = clock.deadline(CHECK_TIMEOUT)
    if (error_destination := declaration.error_destination or transport.error_destination) is not None:
        with suppress(JmsClientError):
            _check_error_destination(declaration.name, error_destination, transport, deadline)
    if isinstance(declaration.destination, Queue):
        with suppress(JmsClientError):
            _check_delivery_limit(declaration, transport.delivery_limit(declaration.destination, deadline))


def _check_error_destination(name: str, destination: Destination, transport: Transport, deadline: float | None) -> None:
    try:
        transport.check_destination(destination, deadline)
    except ConfigurationError as error:
        text = (
            f"trigger {display_name(name)!r}: failed messages cannot be dead-lettered to its error destination "
            f"{display_name(destination)}. Create it and allow this user to send to it, or set error_destination. {error}"
        )
        emit("trigger", "error_destination_refused", text, level=logging.WARNING, trigger=name, destination=destination.address)


def _check_delivery_limit(declaration: Declaration, limit: int | None) -> None:
    name = declaration.name
    address = declaration.destination.address
    max_deliveries = declaration.max_deliveries
    # The trigger dead-letters a message only on delivery number `max_deliveries + 1`.
    if limit is not None and limit <= max_deliveries:
        text = (
            f"trigger {display_name(name)!r}: the provider removes a message from {display_name(address)} after {limit} deliveries "
            f"(BOTHRESH on IBM MQ), before max_deliveries={max_deliveries} applies; set that limit to 0 or above {max_deliveries}, "
            "or lower max_deliveries"
        )
        emit("trigger", "delivery_limit_low", text, level=logging.WARNING, trigger=name, destination=address, limit=limit)
