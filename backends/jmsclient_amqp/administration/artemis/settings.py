"""Converts the settings of `create_queue` and `create_topic` to Artemis address settings.

Artemis expects times in milliseconds. Based on the observed behaviour of Artemis 2.40.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

_DEFAULT_PAGE_BYTES: Final = 10 << 20
"""Artemis's default page size. Artemis refuses an address whose size limit is below its page size."""


def _milliseconds(*names: str) -> Callable[[Any], dict[str, Any]]:
    return lambda value: dict.fromkeys(names, round(value * 1000))


def _size_limit(name: str) -> Callable[[Any], dict[str, Any]]:
    """Return a converter for a size limit. A full address then refuses messages instead of paging them to disk."""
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
    """Merge the requested settings into the current ones. Artemis resets every setting that an update omits."""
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
