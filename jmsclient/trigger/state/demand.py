"""Stops a lane's requests for messages, and waits for the messages that are still in transit.

Requires the pipeline lock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.prefetch.intake import Intake
from jmsclient.trigger.state.context import TriggerContext

DRAIN_TIMEOUT = 2.0


class Demand:
    """Stops the fetching of messages into one buffer, until `Intake.start` is called. A failure is logged, not raised."""

    def __init__(self, context: TriggerContext, intake: Intake) -> None:
        self._trigger = context.declaration.name
        self._clock = context.clock
        self._intake = intake

    def drain(self) -> None:
        """Stop fetching, and drain the outstanding demand."""
        self._end(self._intake.drain)

    def withdraw(self) -> None:
        """Stop fetching and withdraw the outstanding demand, also on a broker that cannot drain."""
        self._end(self._intake.end_demand)

    def drain_and_release(self) -> int:
        """Drain, then release the buffered messages and return their number.

        The drain comes first, because outstanding demand would fetch the released messages again.
        """
        self.drain()
        return self._intake.release_buffered()

    def _end(self, end_demand: Callable[[float], object]) -> None:
        self._intake.stop()
        try:
            end_demand(self._clock.monotonic() + DRAIN_TIMEOUT)
        except JmsClientError as error:
            emit("trigger", "drain_failed", f"trigger {display_name(self._trigger)!r}: {error}", level=logging.WARNING)
