"""Tells from a stored `decided_by` what kind of author has made a decision about a message or a step.

The texts are stored, and earlier releases read them, so they never change. Rules compare the result of `author_of`, not the text.
"""

from __future__ import annotations

from enum import Enum, auto

RERUN = "jmsclient (rerun)"
NEXT_IN_LINE = "jmsclient (next in line)"
BY_JOIN = "join"
BY_LOOKUP = "its lookup"
DROP_MARK = " (drop)"
"""Follows the name of the person who has dropped a dead letter."""


class Author(Enum):
    """The kind of a decision's author."""

    PERSON = auto()
    DROP = auto()
    """A person has dropped the message's dead letter."""
    RERUN = auto()
    """The worker runs a parked message again, because its steps need no person."""
    NEXT_IN_LINE = auto()
    """The worker runs a follower, because the earlier messages of its order key have finished."""
    JOIN = auto()
    """A join set is complete."""
    LOOKUP = auto()
    """A step's lookup has found its effect."""


WORKERS_OWN = (Author.RERUN, Author.NEXT_IN_LINE)
"""The authors with which the worker lets a parked message run by itself."""
_AUTHORS = {RERUN: Author.RERUN, NEXT_IN_LINE: Author.NEXT_IN_LINE, BY_JOIN: Author.JOIN, BY_LOOKUP: Author.LOOKUP}


def author_of(decided_by: str | None) -> Author | None:
    """Decode a `decided_by`. Return None if there is no decision."""
    if decided_by is None:
        return None
    return _AUTHORS.get(decided_by, Author.DROP if decided_by.endswith(DROP_MARK) else Author.PERSON)
