"""How far a lane's stop has come. `Shutdown` advances the phase, and `TRANSITIONS` lists every change.

Rules: TR-61, TR-66.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum, auto

from jmsclient.buffer.intake import is_non_persistent
from jmsclient.errors import IllegalStateError
from jmsclient.trigger.state.work_item import WorkItem


class StopPhase(IntEnum):
    """The phases in their order, so that `phase >= STOPPING` holds until the lane has ended."""

    WORKING = auto()
    WINDING_DOWN = auto()
    """The lane fetches no more, but runs the messages that it has (see `WindDown`)."""
    NO_GRACE = auto()
    """The grace period has ended before the lane began to stop. The next iteration, if there is one, catches up."""
    STOPPING = auto()
    """The lane starts only taken messages, and waits for its handlers."""
    GRACE_OVER = auto()
    """The lane only collects the calls that it has cancelled."""


WORKING, WINDING_DOWN, NO_GRACE, STOPPING, GRACE_OVER = StopPhase

TRANSITIONS: Mapping[StopPhase, set[StopPhase]] = {
    WORKING: {WINDING_DOWN, STOPPING, NO_GRACE},
    WINDING_DOWN: {STOPPING, NO_GRACE},
    NO_GRACE: {GRACE_OVER},
    STOPPING: {GRACE_OVER},
    GRACE_OVER: set(),
}


@dataclass(slots=True)
class Stop:
    """A lane's stop: its phase, and the facts that can hold in any phase."""

    phase: StopPhase = WORKING
    requested: bool = False
    """Whether a stop was requested. Any thread sets this at once, and the phase follows in the loop's next iteration."""
    discarding: bool = False
    """Whether a lane that reads ahead under DELIVER_CURRENT was asked to stop. The thread that asks sets this too."""
    detached: bool = False
    """Whether the receiver is closed and all messages are released. Running handlers then only record their results (TR-61)."""
    skips_retries: bool = False
    """Whether failures have suspended the stopping trigger, or would have. Taken messages then get one attempt each."""

    def advance(self, phase: StopPhase) -> None:
        """Move to a phase that `TRANSITIONS` allows. Requires the pipeline lock."""
        if phase not in TRANSITIONS[self.phase]:
            raise IllegalStateError(f"a stop cannot go from {self.phase.name} to {phase.name}")
        self.phase = phase

    @property
    def grace_is_over(self) -> bool:
        return self.phase in (NO_GRACE, GRACE_OVER)

    def discards(self, item: WorkItem) -> bool:
        """Return whether no further call may start for the message (RA-16)."""
        return self.discarding and item.parked is None and is_non_persistent(item.arrival)
