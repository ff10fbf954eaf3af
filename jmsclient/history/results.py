"""The objects that the methods of a `DocumentHistory` return, other than entries and replies."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from jmsclient.history.commands import Entry, Reply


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
    """The seconds since the message was parked."""
    copies: int
    owner: str | None
    attempt: int
    envelope: bytes = field(repr=False)
    """The encoded message. Read it with `jmsclient.message.envelope.decode`."""
    decision: str | None = None
    """The decision, such as "new" or "duplicate", or None if the message is undecided."""
    decided_by: str | None = None
    decided: float = 0.0
    """The seconds since the decision."""
    abandoned: bool = field(default=False, compare=False)
    """Whether the run for `decision` was abandoned, so that the message needs another. Set by `scan_parked` and `find_parked`."""
    cursor: str = field(default="", compare=False, repr=False)
    """The `after` argument with which `scan_parked` continues behind this message. It is safe in a URL."""
    read_at: float = field(default_factory=time.time, compare=False, repr=False)
    """The time at which the message was read from the store, in seconds since 1970. Its `age` counts until then."""
    has_envelope: bool = field(default=True, compare=False, repr=False)
    """False if `list_parked`, `list_decided` or `list_pending` has left `envelope` empty. `with_envelope` then fetches it."""


@dataclass(frozen=True, slots=True)
class ParkedCount:
    """The result of `DocumentHistory.count_parked`."""

    messages: int = 0
    oldest: float = 0.0
    """The seconds since the oldest message was parked, or 0 if there is none."""
    exact: bool = True
    """False if `messages` is an estimate, which only a number above 10,000 can be."""


class HistoryTransaction:
    """The database transaction in which a handler's work and its history entry commit together.

    A handler requests it by annotation, uses it only during its call, and neither commits nor rolls back. The worker commits
    after the handler returns, and rolls back if the handler raises or another owner has claimed the message.

    The transaction keeps the connection's isolation level and durability, and the history's own use READ COMMITTED. Autocommit is
    off meanwhile. Connections are reused, so session settings and temporary tables outlive the call. On PostgreSQL, other workers
    find a stalled transaction by its `application_name`, so do not change that. A SQLAlchemy session's `after_commit` event fires
    once the worker's commit is confirmed, but also at the handler's own `commit()`, which commits nothing.
    """

    __slots__ = ("after_end", "connection")

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        """The DB-API or SQLAlchemy connection for the handler's work. An `async def` handler gets an `AsyncConnection`."""
        self.after_end: Callable[[bool], None] | None = None
        """The function that the worker calls at the end, with whether it has committed (not for applications)."""

    def is_outage(self, error: BaseException) -> bool:
        """Return whether an error means that this transaction's database is unavailable.

        Args:
            error: An error that the handler has raised or caught.

        Returns:
            False for the errors of other connections.
        """
        return False


def _do_nothing() -> None:
    """Do nothing. This is the `abandon` function of commands that have not been sent yet."""


@dataclass(slots=True)  # not frozen, because that doubles the cost of creating an instance for every call
class Sent:
    """A pending call to the store. Call only one of its functions, once."""

    replies: Callable[[], list[list[Reply]]]
    """A function that waits for the call and returns a list of replies per `CommandBatch`.

    It raises the same errors as `DocumentHistory.exchange`. Equal replies may be the same object, with an empty token.
    """
    abandon: Callable[[], None] = _do_nothing
    """A function that stops waiting for the call and returns at once. The outcome of the commands stays unknown."""
    early_replies: Callable[[], tuple[list[list[Reply]], Future[None] | None]] | None = None
    """A function like `replies` that does not wait until a replica has the outbox messages, or None if the store has none.

    It also returns the future of that wait, if there is one. The future fails if the completions have to be sent again.
    """
