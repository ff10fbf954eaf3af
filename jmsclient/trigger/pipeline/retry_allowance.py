"""Lets other messages pass those that wait for a retry, and reports a standstill if too many wait.

Requires the pipeline lock, except for reading `standstill`. Rules: TR-57.
"""

from __future__ import annotations

import logging

from jmsclient.concurrency.standstill import Standstill
from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.work_item import WorkItem


class RetryAllowance:
    """Finds the waiting messages that `BufferSizing` may exempt from a lane's window."""

    def __init__(self, context: TriggerContext, in_flight: InFlight) -> None:
        self._context = context
        self._in_flight = in_flight
        self._blockers: list[WorkItem] = []
        """The messages that last filled the window. The standstill outlasts their retries, until one of them leaves the lane."""
        self.standstill: Standstill | None = None

    def waiting(self) -> list[WorkItem]:
        """Return the messages that wait for a retry, except parked ones, which have no place in the window."""
        items = self._in_flight.awaiting_retry
        return [item for item in items.values() if item.parked is None] if items else []

    def check_standstill(self, waiting: list[WorkItem]) -> None:
        """Begin a standstill if the waiting messages alone keep the lane from fetching, or end it."""
        buffer = self._context.intake.buffer
        if len(waiting) - buffer.exempt > buffer.refill_threshold:
            self._blockers = waiting
            if self.standstill is None:
                name = self._context.declaration.name
                cause = f"{len(waiting)} messages wait for a retry, so no more are fetched; fix the cause, or set a higher prefetch"
                self.standstill = Standstill(self._context.clock, cause)
                emit(
                    "trigger",
                    "retries_fill_window",
                    f"trigger {display_name(name)!r}: {cause}",
                    level=logging.WARNING,
                    trigger=name,
                )
        elif any(id(item) not in self._in_flight.running for item in self._blockers):
            self._blockers, self.standstill = [], None
