"""Lets a trigger try one call at a time after unknown outcomes have suspended it, so that a lasting outage parks few messages.

Rules: TR-59.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from enum import Enum, auto

from jmsclient.trigger.state.stage import CALLING, CLAIMING, DECIDING
from jmsclient.trigger.state.work_item import WorkItem, next_number

RECHECK_INTERVAL = 0.05
"""Seconds between the checks whether the trial's place is free, because the calls of other lanes wake nobody."""


class TrialState(Enum):
    NONE = auto()
    AHEAD = auto()
    """Unknown outcomes have suspended the trigger, so its next resume begins a trial."""
    RUNNING = auto()


class Trial:
    """The trial of all lanes of a trigger."""

    def __init__(self) -> None:
        self.state = TrialState.NONE
        self.is_on = False
        """Whether the state is not `NONE`, for the checks on the hot path."""
        self.admission_lock = threading.Lock()
        """Held while a lane takes a message during a trial, so that no other lane finds the place free."""
        self._first_number = 0

    def suspended(self) -> None:
        """Record that unknown outcomes are suspending the trigger."""
        self.state, self.is_on = TrialState.AHEAD, True

    def resumed(self) -> None:
        """Begin the trial that lies ahead, if there is one."""
        if self.state is TrialState.AHEAD:
            self.begin()

    def begin(self) -> None:
        self._first_number = next_number()
        self.state, self.is_on = TrialState.RUNNING, True

    def end(self) -> None:
        self.state, self.is_on = TrialState.NONE, False

    def note_known_outcomes(self, items: Iterable[WorkItem]) -> None:
        """End the trial, unless these calls began before it and so say nothing about the provider's present state."""
        if self.state is TrialState.RUNNING and any(
            item.has_known_outcome and (item.number > self._first_number or item.retries) for item in items
        ):
            self.end()


def holds_place(item: WorkItem) -> bool:
    """Return whether a message is in a call, or on its way to one."""
    return item.stage in (CLAIMING, DECIDING, CALLING)
