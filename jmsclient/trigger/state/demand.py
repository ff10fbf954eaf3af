"""The one place where a lane's fetching pauses and resumes. `Pause` lists every reason.

Each part adds and removes only its own reason, and the lane fetches while no reason is left.

Requires the pipeline lock, except for `pause(Pause.STOP)`. Any thread may call that, if the loop repeats it afterwards.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from enum import StrEnum, auto

from jmsclient.buffer.intake import Intake
from jmsclient.clock import Clock
from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError
from jmsclient.events import emit

DRAIN_TIMEOUT = 2.0


class Pause(StrEnum):
    """A reason not to fetch."""

    SUSPENSION = auto()
    """`Suspension`: the application, exhausted retries, a history outage or a hold have suspended the trigger."""
    DEFERRED = auto()
    """`DeferredMessages`: no more messages can be deferred until one is due."""
    ORDER = auto()
    """`Settlements`: the broker is requeueing an ordered message and those behind it."""
    TRANSACTION = auto()
    """`AdmissionControl`: a transaction is open, and its commit would also consume a prefetched message."""
    LINES = auto()
    """`LineLimit`: the messages that wait behind parked ones take their share of the history."""
    STOP = auto()
    """`Shutdown`: a stop was requested. This reason is never removed."""


class Demand:
    """Pauses the fetching of messages into one buffer, and ends the outstanding demand. A failed drain is logged, not raised."""

    def __init__(self, trigger: str, clock: Clock, intake: Intake) -> None:
        self._trigger = trigger
        self._clock = clock
        self._intake = intake
        self._reasons: set[Pause] = set()

    @property
    def is_active(self) -> bool:
        """Whether the lane is fetching, or will be as soon as its transaction ends."""
        return self._intake.running and self._reasons <= {Pause.TRANSACTION}

    def is_paused_for(self, reason: Pause) -> bool:
        return reason in self._reasons

    def pause(self, reason: Pause) -> None:
        """Request no more messages until `resume(reason)`. Those already requested may still arrive. Idempotent."""
        self._reasons.add(reason)
        self._intake.demand_suspended = True

    def resume(self, reason: Pause) -> None:
        """Remove the reason, and request messages if no other is left. Idempotent."""
        self._reasons.discard(reason)
        if not self._reasons:
            self._intake.demand_suspended = False
            self._intake.top_up()

    def drain(self) -> None:
        """Drain the outstanding demand of a paused lane."""
        self._end(self._intake.drain)

    def withdraw(self) -> None:
        """Withdraw the outstanding demand of a paused lane, also on a broker that cannot drain."""
        self._end(self._intake.end_demand)

    def _end(self, end_demand: Callable[[float], object]) -> None:
        try:
            end_demand(self._clock.monotonic() + DRAIN_TIMEOUT)
        except JmsClientError as error:
            emit("trigger", "drain_failed", f"trigger {display_name(self._trigger)!r}: {error}", level=logging.WARNING)
