"""Releases messages that were buffered too long, so that other consumers get them, and emits an event (RA-13, RA-15).

The buffer's owner decides whether it has stalled. A consumer stalls if the application stops receiving, and a trigger stalls if its
handlers fall behind.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from jmsclient.buffer.intake import Intake
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.transport.capabilities import Capabilities

MIN_CHECK_INTERVAL = 0.001
"""The minimum seconds between two checks, so that rounding cannot cause a busy loop."""


class OverdueReleaser:
    """Releases the messages that have waited too long in the buffer of one consumer or trigger.

    It holds no reference to that consumer or trigger, which can therefore be garbage collected.

    Args:
        intake: The intake whose messages are released.
        capabilities: Returns the current broker's capabilities.
        *limits: Further age limits in seconds, or 0 for none. The caller enforces them, and `next_check` takes them into account.
        area: The category of the emitted events, such as "consumer".
        owner: The description of the consumer or trigger in event texts.
        fields: Additional fields of the events.
    """

    def __init__(
        self,
        intake: Intake,
        capabilities: Callable[[], Capabilities],
        *limits: float,
        area: str,
        owner: str,
        fields: dict[str, Any],
    ) -> None:
        self._intake = intake
        self._capabilities = capabilities
        self._area = area
        self._owner = owner
        self._fields = fields
        self._limits = limits
        active_limits = [limit for limit in (*limits, self.max_hold_time) if limit]
        self.interval = min(active_limits) / 4 if active_limits else 0.0
        """The maximum seconds between two checks of the buffer, or 0 if no time limit applies."""

    def next_check(self, now: float) -> float:
        """Return when to check again: after `interval`, or as soon as the oldest message reaches a limit."""
        age = self._intake.buffer.oldest_age(now)
        remaining = [limit - age for limit in (*self._limits, self.max_hold_time) if limit > age]
        return now + max(min([self.interval, *remaining]), MIN_CHECK_INTERVAL)

    @property
    def max_hold_time(self) -> float:
        """Seconds that a message may stay buffered: half of the broker's hold limit, or 0 for no limit.

        A failover can change it.
        """
        limit = self._capabilities().hold_limit
        return 0.0 if limit is None else (self._intake.hold_limit or limit) / 2

    def release_held(self) -> None:
        """Release the messages that have been buffered for `max_hold_time`, before the broker's own limit expires (RA-15)."""
        max_hold_time = self.max_hold_time
        released = len(self._intake.release_held(max_hold_time)) if max_hold_time else 0
        if released:
            self._emit(
                "hold_limit",
                f"released {released} buffered messages after {max_hold_time:.0f} s, half of the broker's time limit for "
                "unacknowledged messages; lower prefetch",
                released,
            )

    def release_all(self, deadline: float | None, reason: str, *, name: str = "idle") -> None:
        """Cancel the demand and release all kept messages, because the owner has stalled (RA-13). Emit the event `name`."""
        try:
            released = self._intake.release_idle(deadline)
        except JmsClientError as error:
            emit(self._area, "drain_failed", f"{self._owner}: {error}", level=logging.WARNING, **self._fields)
            return
        taken = self._intake.buffered
        if released or taken:
            suffix = f", {taken} read-ahead messages stay buffered" if taken else ""
            self._emit(name, f"{reason}: {released or 0} messages released{suffix}", released or 0, taken=taken)

    def _emit(self, name: str, text: str, released: int, **extra_fields: Any) -> None:
        level = logging.WARNING
        emit(self._area, name, f"{self._owner}: {text}", level=level, released=released, **self._fields, **extra_fields)
