"""The settings of `create_queue` and `create_topic` as Artemis has them, for an address. Pure.

Source: what Artemis 2.40 was seen to take; times are milliseconds there.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

_DEFAULT_PAGE_BYTES: Final = 10 << 20
"""Bytes of a page where nothing else is said; an address that holds less is refused."""


def _milliseconds(*names: str) -> Callable[[Any], dict[str, Any]]:
    return lambda value: dict.fromkeys(names, round(value * 1000))


def _size_limit(name: str) -> Callable[[Any], dict[str, Any]]:
    """What does not fit is refused, not put aside on disk."""
    return lambda value: {name: value, "addressFullMessagePolicy": "FAIL"}


_ADDRESS_SETTINGS: Final[dict[str, Callable[[Any], dict[str, Any]]]] = {
    "messages_maximum": _size_limit("maxSizeMessages"),
    "bytes_maximum": _size_limit("maxSizeBytes"),
    "redelivery_delay": _milliseconds("redeliveryDelay"),
    "redelivery_multiplier": lambda value: {"redeliveryMultiplier": value},
    "redelivery_delay_maximum": _milliseconds("maxRedeliveryDelay"),
    "redelivery_limit": lambda value: {"maxDeliveryAttempts": value + 1 if value >= 0 else -1},
    "error_destination": lambda value: {"deadLetterAddress": value},
    "time_to_live_override": _milliseconds("minExpiryDelay", "maxExpiryDelay"),
}
TOPIC_SETTINGS: Final = frozenset((*_ADDRESS_SETTINGS, "expiration_policy"))
QUEUE_SETTINGS: Final = TOPIC_SETTINGS | {"consumption_paused_at_startup"}


def address_settings(current: Mapping[str, Any], requested: Mapping[str, Any]) -> dict[str, Any]:
    """All that is to be set for an address which has these settings, for Artemis forgets what is left out."""
    settings = dict(current)
    for name, value in requested.items():
        if name in _ADDRESS_SETTINGS:
            settings |= _ADDRESS_SETTINGS[name](value)
    if requested.get("expiration_policy") == "redirect":
        settings["expiryAddress"] = requested["error_destination"]
    max_bytes = settings.get("maxSizeBytes", -1)
    if 0 < max_bytes < _DEFAULT_PAGE_BYTES:
        settings["pageSizeBytes"] = min(max_bytes, settings.get("pageSizeBytes", _DEFAULT_PAGE_BYTES))
    return settings
