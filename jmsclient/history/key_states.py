"""Names what has become of a key.

The worker, the commands and the console learn here whether an entry's outcome is a success. A new outcome that is none needs only
a row in `_STATES_BY_OUTCOME`.
"""

from __future__ import annotations

from typing import Literal, TypeAlias

from jmsclient.history.authors import Author, author_of
from jmsclient.history.commands import BEHIND, DEAD_LETTERED, LEGACY_FAILED, VERSION, Entry, State, is_forgotten

CORRECTED = "corrected"
"""The outcome of a dead-lettered message whose key a correction has taken over."""
MOVED = "moved_to_key"
"""The outcome of the entry that a message has left for the entry of its key."""
DROPPED = "dropped"
"""The outcome that a report gives a dead-lettered entry with a record of its drop. No history stores it."""

KeyState: TypeAlias = Literal[
    "completed",
    "dead-lettered",
    "discarded",
    "dropped",
    "forgotten",
    "corrected",
    "moved",
    "running",
    "abandoned",
    "retrying",
    "failed",
    "parked",
    "behind",
    "decided",
    "joining",
    "joined",
    "unknown",
    "no record",
]
PARKED_STATES: tuple[KeyState, ...] = ("parked", "behind", "decided")
"""The states of a message that is kept in the history until a decision is applied."""

_STATES_BY_OUTCOME: dict[str | None, KeyState] = {
    DEAD_LETTERED: "dead-lettered",
    LEGACY_FAILED: "failed",
    "given_up": "discarded",
    "delivery_limit": "discarded",
    CORRECTED: "corrected",
    DROPPED: "dropped",
    MOVED: "moved",
}
"""The outcomes that are no success."""
FAILURE_OUTCOMES = tuple(outcome for outcome, state in _STATES_BY_OUTCOME.items() if state != "moved")
"""The outcomes of a message that has failed. A moved message has yet to run under its key."""


def state_of(entry: Entry | None) -> KeyState:
    """Name the state of the key that has this entry, as the manual does."""
    if entry is None:
        return "no record"
    if entry.version != VERSION:
        return "unknown"
    match entry.state:
        case State.COMPLETED if _is_given_up_by_person(entry):
            return "discarded"
        case State.COMPLETED:
            return _STATES_BY_OUTCOME.get(entry.outcome, "completed")
        case State.PROCESSING:
            return "running" if entry.lease_alive else "abandoned"
        case State.RETRYING if is_forgotten(entry):
            return "dropped" if author_of(entry.decided_by) is Author.DROP else "forgotten"
        case State.RETRYING:
            return "retrying"
        case State.FAILED:
            return "failed"
        case State.IN_DOUBT if entry.decision == "join":
            return "joining"
        case State.IN_DOUBT if entry.decision is not None:
            return "decided"
        case State.IN_DOUBT:
            return "behind" if entry.reason == BEHIND else "parked"
        case State.JOINED:
            return "joined"
    return "unknown"


def has_failed(entry: Entry) -> bool:
    """Return whether the entry's message has failed or is parked, so that a message with another body may be its correction."""
    if entry.decision == "duplicate":
        return _is_given_up_by_person(entry)
    return entry.state in (State.FAILED, State.IN_DOUBT) or entry.outcome in FAILURE_OUTCOMES


def _is_given_up_by_person(entry: Entry) -> bool:
    """Return whether the decision Duplicate has discarded a failed message. For any other reason, it confirms the work."""
    return (entry.decision, entry.reason) == ("duplicate", "failed")
