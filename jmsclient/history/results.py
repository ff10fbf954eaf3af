"""The objects that the methods of a `DocumentHistory` return, other than entries and replies."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from jmsclient.history.entries import Entry, Reply


@dataclass(frozen=True, kw_only=True, slots=True)
class Claimed:
    """The result of `DocumentHistory.claim`."""

    claimed: bool
    """Whether the claim succeeded."""
    entry: Entry | None
    """The entry before the claim, or None."""
    token: str
    """The token that completes, renews or releases the claim."""
    fencing_token: int
    attempt: int


@dataclass(frozen=True, kw_only=True, slots=True)
class ParkedMessage:
    """A stored copy of an In Doubt message."""

    trigger: str
    id: str
    source: str
    reason: str
    delivery_count: int
    age: float
    """Seconds since the message was parked."""
    copies: int
    owner: str | None
    attempt: int
    envelope: bytes
    """The encoded message. Read it with `jmsclient.message.envelope.decode`."""
    decision: str | None = None
    """Either "new" or "duplicate", or None if undecided."""
    decided_by: str | None = None
    decided: float = 0.0
    """Seconds since the decision."""


class HistoryTransaction:
    """The database transaction in which a handler's work and its history entry commit together.

    A handler requests it by annotation, uses it only on its own thread, and neither commits nor rolls back. The worker commits
    after the handler returns, and rolls back if the handler raises or another owner has claimed the message.
    """

    __slots__ = ("connection",)

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        """The DB-API or SQLAlchemy connection for the handler's work."""


def _do_nothing() -> None:
    """Abandon an exchange that has not been sent yet: there is nothing to cancel."""


@dataclass(slots=True)  # not frozen: one is created per group, which would cost twice as much
class Sent:
    """A pending batch of commands. Call either `replies` or `abandon`, once."""

    replies: Callable[[], list[list[Reply]]]
    """Waits and returns a list of replies per `CommandBatch`, or raises like `exchange`. Equal replies may be one object without a
    token."""
    abandon: Callable[[], None] = _do_nothing
    """Returns at once, leaving the batch's outcome unknown."""
