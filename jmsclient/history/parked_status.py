"""Gives each parked message one status, from the fields that a listing has (TR-34).

`trigger/reruns/outlook.py` adds what the message's steps and line show, and so tells what it waits for.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from itertools import islice

from jmsclient.history.commands import BEHIND
from jmsclient.history.contract import HistoryStore
from jmsclient.history.results import ParkedMessage

UNTAKEN_AGE = 60.0
"""The seconds after its decision from which a message that no worker has taken is reported and listed."""


class ParkedStatus(Enum):
    """How far a parked message has come."""

    UNDECIDED = auto()
    """The message waits for a decision, by a person or by the worker."""
    BEHIND = auto()
    """The message has not run, and waits for the earlier messages of its order key."""
    DECIDED = auto()
    """A worker is about to apply the decision."""
    UNTAKEN = auto()
    """No worker has applied the decision within `UNTAKEN_AGE`. Its trigger may only be suspended or busy."""
    ABANDONED = auto()
    """The worker has died in the run for the decision, so that decision no longer counts."""
    JOINING = auto()
    """The message is a join set that lacks members."""


def status_of(parked: ParkedMessage) -> ParkedStatus:
    """Return the status that a message had when it was read."""
    if parked.abandoned:
        return ParkedStatus.ABANDONED
    if parked.decision is None:
        return ParkedStatus.BEHIND if parked.reason == BEHIND else ParkedStatus.UNDECIDED
    if parked.decision == "join":
        return ParkedStatus.JOINING
    return ParkedStatus.UNTAKEN if is_overdue(parked) else ParkedStatus.DECIDED


def is_overdue(parked: ParkedMessage) -> bool:
    """Return whether the message's decision is older than `UNTAKEN_AGE`."""
    return parked.decided > UNTAKEN_AGE


def is_undecided(parked: ParkedMessage) -> bool:
    """Return whether the message has no decision that counts, so that `in_doubt` lists it."""
    return status_of(parked) in (ParkedStatus.UNDECIDED, ParkedStatus.BEHIND, ParkedStatus.ABANDONED)


def list_untaken(history: HistoryStore, trigger: str | None = None, *, limit: int | None = None) -> Iterator[ParkedMessage]:
    """List the untaken messages among the oldest `limit` decided ones."""
    decided = islice(history.list_parked(trigger, decided=True), limit)
    return (parked for parked in decided if status_of(parked) is ParkedStatus.UNTAKEN)
