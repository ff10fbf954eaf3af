"""Tells from the stored note of a doubted step why it is in doubt (TR-87).

The first words of a note are its only record of that, and earlier releases read them, so they never change. The rest of a note may
be reworded. Rules compare the result of `doubt_in_note`, not the text.
"""

from __future__ import annotations

from enum import Enum, auto

ENDED_WITH = "ended with "
UNRECORDED = "was not called in this run and has no record"
NOT_CALLED = "was not called, because"
UNPROVEN = "may have taken effect. Its lookup has found nothing, but"
REJECTED = "needs another decision, because the worker has rejected the result"
BEFORE_REJECTION = ". Before that, it "
"""Separates a rejection from the note that the step had before the answer."""


class StepDoubt(Enum):
    """The reason for which a step needs a decision."""

    ERROR = auto()
    """Its function has raised, and may have taken effect."""
    LOST_RECORD = auto()
    """The record of an earlier call may be missing."""
    UNCALLED = auto()
    """It was not called, because another step may have done its work."""
    OTHER_QUESTION = auto()
    """Its lookup has found nothing, but the arguments or the lookup were not those of the call."""
    OTHER = auto()
    """No lookup can settle it, for example because it may stand for another message's work."""


_DOUBTS = {
    ENDED_WITH: StepDoubt.ERROR,
    UNRECORDED: StepDoubt.LOST_RECORD,
    NOT_CALLED: StepDoubt.UNCALLED,
    UNPROVEN: StepDoubt.OTHER_QUESTION,
}


def is_rejection(note: str | None) -> bool:
    """Return whether a note says that a person's result did not fit. Its doubt is `OTHER`, so the step waits for a person."""
    return (note or "").startswith(REJECTED)


def doubt_in_note(note: str | None) -> StepDoubt:
    """Decode the note of a doubted step."""
    return next((doubt for start, doubt in _DOUBTS.items() if (note or "").startswith(start)), StepDoubt.OTHER)
