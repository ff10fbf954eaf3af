"""Converts the settings of `create_queue` to the attributes of a Qpid Broker-J queue.

Broker-J expects times in milliseconds. Based on the observed behaviour of Broker-J 9.2.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

_ATTRIBUTES: Final[dict[str, Callable[[Any], dict[str, Any]]]] = {
    "messages_maximum": lambda value: {"maximumQueueDepthMessages": value, "overflowPolicy": "REJECT"},
    "bytes_maximum": lambda value: {"maximumQueueDepthBytes": value, "overflowPolicy": "REJECT"},
    "redelivery_limit": lambda value: {"maximumDeliveryAttempts": max(0, value + 1)},  # 0 means no limit
    "error_destination": lambda value: {"alternateBinding": None if value is None else {"destination": value}},
    "expiration_policy": lambda value: {"expiryPolicy": "ROUTE_TO_ALTERNATE" if value == "redirect" else "DELETE"},
    "time_to_live_override": lambda value: dict.fromkeys(("minimumMessageTtl", "maximumMessageTtl"), round(value * 1000)),
}
QUEUE_SETTINGS: Final = frozenset(_ATTRIBUTES)


def attributes(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the queue attributes for these settings."""
    result: dict[str, Any] = {}
    for name, value in settings.items():
        result |= _ATTRIBUTES[name](value)
    return result
