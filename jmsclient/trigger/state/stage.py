"""Where a message is between its buffer and its settlement. `TRANSITIONS` lists every change.

`ClaimBatcher` starts a New message, `CompletionWriter` ends a finished one, and `PolicyRunner` makes all other changes: a policy
names the stage of each effect for which it waits.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum, auto


class Stage(StrEnum):
    """The progress of a `WorkItem`."""

    CLAIMING = auto()
    DECIDING = auto()
    """A policy decides whether the message runs, for the first time or again."""
    CALLING = auto()
    """The message is ready for its handler, or in a call, whose `CallRecord` tells more."""
    AWAITING_RETRY = auto()
    DEAD_LETTERING = auto()
    """The message's dead letter is being sent, and then recorded."""
    PARKING = auto()
    RECORDING = auto()
    """The history is to complete the message's entry, or to release its claim."""


CLAIMING, DECIDING, CALLING, AWAITING_RETRY, DEAD_LETTERING, PARKING, RECORDING = Stage

TRANSITIONS: Mapping[Stage, set[Stage]] = {
    CLAIMING: {CALLING, DECIDING},
    CALLING: {RECORDING, DECIDING},
    DECIDING: {CALLING, AWAITING_RETRY, DEAD_LETTERING, PARKING, RECORDING},
    AWAITING_RETRY: {DECIDING},
    DEAD_LETTERING: {DECIDING},
    PARKING: {DECIDING},
    RECORDING: {DECIDING},
}
STORING_OUTCOME = (DEAD_LETTERING, PARKING, RECORDING)
"""The stages in which a message only waits for the broker or the history to store its outcome."""
