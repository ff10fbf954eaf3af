"""Releases messages that were buffered too long, so that other consumers get them, and emits an event (RA-13, RA-15).

The buffer's owner decides when it has stalled: a consumer when nothing is received, a trigger when its handlers fall behind.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.prefetch.intake import Intake
from jmsclient.transport.capabilities import Capabilities

MIN_CHECK_INTERVAL = 0.001
"""Seconds between two checks at least, so that rounding cannot cause a busy loop."""


class OverdueReleaser:
    """Of one buffer. `limits` in seconds are what its owner looks after, 0 for never; `area` and `fields` are those of the events,
    and `owner` says whose buffer it is. It keeps nothing alive but the intake."""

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
        """The most seconds between two checks; 0 if there is no limit."""

    def next_check(self, now: float) -> float:
        """Return when to check again: after `interval`, or as soon as the oldest message reaches a limit."""
        age = self._intake.buffer.oldest_age(now)
        remaining = [limit - age for limit in (*self._limits, self.max_hold_time) if limit > age]
        return now + max(min([self.interval, *remaining]), MIN_CHECK_INTERVAL)

    @property
    def max_hold_time(self) -> float:
        """Seconds that a message may wait: half of what the present provider allows, which after a failover may be another one. 0:
        as long as it likes."""
        limit = self._capabilities().hold_limit
        return 0.0 if limit is None else (self._intake.hold_limit or limit) / 2

    def release_held(self) -> None:
        """Give back what has waited as long as it may, before the provider takes it back (RA-15)."""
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
        """Nobody will take what is here in time: demand and all that is kept go back (RA-13). `name` is the event's."""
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
