"""The settings of a destination, with their validation and the calculation of redelivery delays.

`jmsclient/transport/administration.py` documents each setting. See also rules RA-1, IF-13, IF-14 and IF-31 to IF-34.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal

from jmsclient.destination import Queue
from jmsclient.errors import ConfigurationError
from jmsclient.options import DefaultReadAhead, check_choice, check_count
from jmsclient.transport.administration import ExpirationPolicy

PRIORITIES = 10
ERROR_DESTINATION = "DLQ"
REDELIVERY_LIMIT = 10
"""The default redelivery limit. Stores that were created before this default existed have no default limit."""
MAX_DELAY = 9_223_372_036.0
"""The upper limit in seconds for time settings and for a growing redelivery delay."""


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueSettings:
    """The keyword arguments of `Administration.create_queue`. Invalid values raise ConfigurationError.

    If `redelivery_limit` is None, `Dispatcher.redelivery_limit` chooses the default.
    """

    redelivery_limit: int | None = None
    redelivery_delay: float = -1.0
    redelivery_multiplier: float = 1.0
    redelivery_delay_maximum: float | None = None
    error_destination: str | None = ERROR_DESTINATION
    expiration_policy: ExpirationPolicy = "discard"
    bytes_maximum: int = -1
    messages_maximum: int = -1
    quota: str | None = None
    bytes_threshold_high: int = -1
    bytes_threshold_low: int = -1
    messages_threshold_high: int = -1
    messages_threshold_low: int = -1
    time_to_deliver_override: float = -1.0
    time_to_live_override: float = -1.0
    priority_override: int = -1
    delivery_mode_override: Literal["persistent", "non_persistent"] | None = None
    unit_of_order: str | None = None
    production_paused_at_startup: bool | None = None
    insertion_paused_at_startup: bool | None = None
    consumption_paused_at_startup: bool | None = None
    default_read_ahead: DefaultReadAhead = DefaultReadAhead.NO

    def __post_init__(self) -> None:
        for name in _COUNT_FIELDS:
            check_count(name, getattr(self, name), minimum=-1)
        check_count("redelivery_limit", self.redelivery_limit, minimum=-1, allow_none=True)
        if self.priority_override >= PRIORITIES:
            raise ConfigurationError(f"priority_override={self.priority_override!r}: expected -1 (none) or 0 to 9")
        for name in _SECONDS_FIELDS:
            _check_seconds(name, getattr(self, name))
        if not _is_number(self.redelivery_multiplier) or not 1 <= self.redelivery_multiplier < math.inf:
            raise ConfigurationError(f"redelivery_multiplier={self.redelivery_multiplier!r}: expected a number >= 1")
        if self.redelivery_delay_maximum is not None:
            _check_seconds("redelivery_delay_maximum", self.redelivery_delay_maximum, minimum=0.0)
        for name in ("error_destination", "quota", "unit_of_order"):
            value = getattr(self, name)
            if value is not None and not (isinstance(value, str) and value.strip()):
                raise ConfigurationError(f"{name}={value!r}: expected a name or None")
        if self.error_destination is not None:
            Queue(self.error_destination)  # raises InvalidDestinationError, which is a ConfigurationError
        check_choice("expiration_policy", self.expiration_policy, ("discard", "log", "redirect"))
        if self.delivery_mode_override not in (None, "persistent", "non_persistent"):
            raise ConfigurationError(
                f"delivery_mode_override={self.delivery_mode_override!r}: expected 'persistent', 'non_persistent' or None"
            )
        for name in _FLAG_FIELDS:
            # Compare by identity, because 1 == True.
            if not any(getattr(self, name) is allowed for allowed in (True, False, None)):
                raise ConfigurationError(f"{name}={getattr(self, name)!r}: expected True, False or None")
        if not isinstance(self.default_read_ahead, DefaultReadAhead):
            raise ConfigurationError(f"default_read_ahead={self.default_read_ahead!r}: expected a DefaultReadAhead")
        if self.quota is not None and (self.bytes_maximum >= 0 or self.messages_maximum >= 0):
            raise ConfigurationError(
                f"quota={self.quota!r} cannot be combined with a per-destination maximum: set only one of them"
            )
        for measure in ("bytes", "messages"):
            low, high = getattr(self, f"{measure}_threshold_low"), getattr(self, f"{measure}_threshold_high")
            if low >= 0 and (high < 0 or low > high):
                raise ConfigurationError(
                    f"{measure}_threshold_low={low}: needs a {measure}_threshold_high that is at least as large"
                )

    @property
    def overrides(self) -> bool:
        """Whether the destination overrides any header that a producer sets."""
        return (
            self.time_to_deliver_override >= 0
            or self.time_to_live_override >= 0
            or self.priority_override >= 0
            or self.delivery_mode_override is not None
        )

    @property
    def thresholds(self) -> bool:
        """Whether a threshold on messages or bytes is configured."""
        return self.bytes_threshold_high >= 0 or self.messages_threshold_high >= 0

    def redelivery_delay_after(self, deliveries: int, session_delay: float) -> float:
        """Return the redelivery delay in seconds for a message that has been delivered `deliveries` times (IF-14).

        `session_delay` is the base delay unless the destination sets its own.
        """
        base = self.redelivery_delay if self.redelivery_delay >= 0 else session_delay
        if base <= 0:
            return 0.0
        max_delay = MAX_DELAY if self.redelivery_delay_maximum is None else self.redelivery_delay_maximum
        if self.redelivery_multiplier == 1:
            return min(base, max_delay)
        try:
            return min(base * self.redelivery_multiplier ** max(0, deliveries - 1), max_delay)
        except OverflowError:
            return max_delay


_COUNT_FIELDS = (
    "bytes_maximum",
    "messages_maximum",
    "bytes_threshold_high",
    "bytes_threshold_low",
    "messages_threshold_high",
    "messages_threshold_low",
    "priority_override",
)
_SECONDS_FIELDS = ("redelivery_delay", "time_to_deliver_override", "time_to_live_override")
_FLAG_FIELDS = ("production_paused_at_startup", "insertion_paused_at_startup", "consumption_paused_at_startup")


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _check_seconds(name: str, value: float, minimum: float = -1.0) -> None:
    is_valid = _is_number(value) and (value >= 0 or value == minimum) and value <= MAX_DELAY
    if not is_valid:
        hint = ", or -1 for none" if minimum < 0 else ""
        raise ConfigurationError(f"{name}={value!r}: expected seconds from 0 to {MAX_DELAY:.0f}{hint}")
