"""The first phase of a stop on a broker that counts a release as a delivery.

On such a broker, releasing the prefetched messages would make them In Doubt or use up their delivery limit. The trigger therefore
stops fetching and otherwise runs as usual, with retries and in order, until no message is waiting or too little of the grace period
is left.

Requires the pipeline lock. Rules: TR-66.
"""

from __future__ import annotations

import logging
from collections.abc import Collection

from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.trigger.pipeline.deferred import DeferredMessages
from jmsclient.trigger.pipeline.suspension import Suspension
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight

RESERVED_FRACTION = 0.2
"""The final fraction of the grace period, in which no handler starts.

A handler that is still running when the grace period ends would leave its message In Doubt.
"""
DURATION_MARGIN = 1.5
"""The safety factor for starting a handler: the time left must be at least this multiple of the handler's usual duration."""
IN_TRANSIT_TIMEOUT = 0.2
"""Seconds to wait for messages in transit if the broker cannot confirm that there are none."""


class WindDown:
    """Decides how long a stopping lane keeps starting handlers. `durations` holds the seconds that recent calls took."""

    def __init__(
        self,
        context: TriggerContext,
        in_flight: InFlight,
        deferred: DeferredMessages,
        suspension: Suspension,
        durations: Collection[float],
    ) -> None:
        self._clock = context.clock
        self._declaration = context.declaration
        self._in_flight = in_flight
        self._intake = context.intake
        self._demand = context.demand
        self._deferred = deferred
        self._suspension = suspension
        self._durations = durations
        self._started_at = self._drained_at = 0.0
        self._released_before = 0

    def begin(self, requested_at: float, *, drains: bool) -> None:
        """Withdraw the outstanding demand. `drains` is whether the broker can confirm that no message is in transit."""
        self._started_at = requested_at
        self._released_before = self._intake.buffer.released
        outstanding_demand = self._intake.buffer.granted
        self._demand.withdraw()
        if outstanding_demand and not drains:
            self._drained_at = self._clock.monotonic() + IN_TRANSIT_TIMEOUT

    def ends_at(self, deadline: float) -> float:
        """Return the current estimate of when the wind-down ends, if the grace period ends at `deadline` (monotonic)."""
        if self._suspension.blocks_buffer:
            return 0.0
        last_start = deadline - max(
            RESERVED_FRACTION * max(0.0, deadline - self._started_at), DURATION_MARGIN * self._call_duration()
        )
        return last_start if self._waiting() else min(last_start, self._drained_at)

    def end(self, deadline: float) -> None:
        """End the wind-down, and warn if unprocessed messages have to be released."""
        waiting = self._waiting()
        count = waiting + self._intake.buffer.released - self._released_before
        if not count:
            return
        name = self._declaration.name
        prefetch = self._intake.buffer.window
        grace = round(max(0.0, deadline - self._started_at), 1)
        seconds = round(self._call_duration(), 3)
        if self._suspension.blocks_buffer:
            cause = f"it is suspended ({self._suspension.reason}), so it cannot run them first"
        elif not waiting or len(self._deferred):
            cause = "they wait for a message that failed or is running elsewhere"
        else:
            capacity = self._declaration.capacity
            cause = (
                f"a grace period of {grace:g} s does not cover a prefetch of {prefetch} at {seconds:g} s per call and {capacity} "
                "at a time; raise grace or lower prefetch"
            )
        text = (
            f"trigger {display_name(name)!r} releases {count} unprocessed messages, which this broker counts as a delivery: {cause}"
        )
        emit(
            "trigger",
            "release_counted",
            text,
            level=logging.WARNING,
            trigger=name,
            count=count,
            prefetch=prefetch,
            grace=grace,
            seconds=seconds,
        )

    def _waiting(self) -> int:
        """Count the unacknowledged messages that no handler has seen."""
        duplicates = sum(not (arrival.handed_over or arrival.settled) for arrival in self._deferred.arrivals)
        return duplicates + self._intake.buffered - self._intake.buffered_taken

    def _call_duration(self) -> float:
        """Return the 90th percentile of recent call durations or, until a call has ended, the age of the oldest running call."""
        if self._durations:
            return sorted(self._durations)[len(self._durations) * 9 // 10]
        now = self._clock.monotonic()
        return max((now - item.started for item in self._in_flight.running.values() if item.started), default=0.0)
