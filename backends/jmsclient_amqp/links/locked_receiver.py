"""A receiver for Azure Service Bus, which annotates each message with the expiry of its lock."""

from __future__ import annotations

from typing import Final

from jmsclient.transport.contract import Arrival
from jmsclient_amqp.links.receiver import AmqpReceiver, integer_annotation

_MIN_LOCK_SECONDS: Final = 5.0
_MAX_LOCK_SECONDS: Final = 300.0


class LockedReceiver(AmqpReceiver):
    """Replaces the assumed lock duration with the duration that the broker reports for each message."""

    def _deliver(self, batch: list[Arrival]) -> None:
        wall, now = self._context.clock.wall(), self._context.clock.monotonic()
        for arrival in batch:
            expiry = integer_annotation(arrival, "x-opt-locked-until")
            if expiry is not None and not arrival.settled:
                # Clamp the duration, because a wrong local clock would otherwise make every lock expire at once, or never.
                self.hold_limit = min(max(expiry / 1000 - wall, _MIN_LOCK_SECONDS), _MAX_LOCK_SECONDS)
                arrival.locked_until = now + self.hold_limit
        super()._deliver(batch)
