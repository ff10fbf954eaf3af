"""Records the state of a receiver's JMS sessions, and decides when each commits or rolls back.

JMS settles all messages of a session together. A session therefore commits once all its messages are accepted, and rolls back if
any of them was released. The ledger has no lock or clock, and never calls Java.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import Generic, NamedTuple, TypeVar

from jmsclient.transport.contract import Arrival
from jmsclient_jvm.receivers.consumer_rules import Occasion

S = TypeVar("S")


class SlotState(IntEnum):
    """The state of one session."""

    FREE = auto()
    """The session has no messages and is not being polled."""
    POLLING = auto()
    """The session may receive a message at any moment, so it must not commit."""
    HOLDING = auto()
    """The session has unsettled messages."""
    FINISHING = auto()
    """All messages of the session are settled, and its commit or rollback is due or in progress."""
    CLOSED = auto()


FREE, POLLING, HOLDING, FINISHING, CLOSED = SlotState
TRANSITIONS = {
    FREE: (POLLING, CLOSED),
    POLLING: (FREE, HOLDING, FINISHING, CLOSED),
    HOLDING: (POLLING, FINISHING, CLOSED),
    FINISHING: (FREE, CLOSED),
    CLOSED: (),
}


class Ending(Enum):
    """The way in which a session's transaction ends."""

    COMMIT = auto()
    ROLLBACK = auto()


class Poll(NamedTuple):
    """A receive in progress, for up to `limit` messages."""

    limit: int
    started_at: float


@dataclass(eq=False, slots=True)
class SessionRecord(Generic[S]):
    """Everything that a receiver knows about one session."""

    session: S

    # The transaction. Only the ledger changes these fields.
    state: SlotState = FREE
    received: int = 0
    unsettled: int = 0
    accepted: int = 0
    has_releases: bool = False
    transactions: int = 0
    """The number of commits and rollbacks so far. The counts above cover only the open transaction."""
    idle_since: float = 0.0
    received_at: float = 0.0

    # The operations. Only a `SessionScheduler` changes these fields.
    is_busy: bool = False
    """Whether an operation is in progress."""
    poll: Poll | None = None
    ended_poll: Occasion | None = None
    """The way in which a poll has just ended, until the scheduler has decided whether the session polls again."""
    has_timed_out: bool = False
    """Whether a timeout in the session's consecutive polls may have left a message with its consumer."""
    must_close: bool = False
    """Whether the consumer is waiting to be closed, or is being closed."""
    group_head: Arrival | None = None
    """The session's first message, while further messages may join it."""
    holds_redelivery: bool = False
    bypasses_pump: bool = False
    """Whether the receiver has asked to end the open transaction itself."""

    @property
    def is_empty(self) -> bool:
        """Whether a commit would affect none of the application's messages."""
        return not (self.unsettled or self.accepted or self.has_releases)

    @property
    def ending(self) -> Ending | None:
        """The way in which the transaction must end, or None if it is empty or has unsettled messages."""
        if self.unsettled:
            return None
        return Ending.ROLLBACK if self.has_releases else Ending.COMMIT if self.accepted else None


class SessionLedger(Generic[S]):
    """The sessions of one receiver. A method that returns an `Ending` has moved the session to FINISHING."""

    def __init__(self) -> None:
        self.records: list[SessionRecord[S]] = []
        self.free: list[SessionRecord[S]] = []
        """The free sessions. The last one was used most recently."""

    def add(self, session: S, now: float) -> SessionRecord[S]:
        """Record a new, free session."""
        record = SessionRecord(session)
        record.idle_since = now
        self.records.append(record)
        self.free.append(record)
        return record

    def ending(self) -> dict[SessionRecord[S], int]:
        """Return the sessions whose messages are all settled but not committed or rolled back, each with its `transactions`."""
        return {record: record.transactions for record in self.records if record.ending}

    def begin_poll(self, record: SessionRecord[S]) -> None:
        """Record that a free or holding session is about to receive."""
        self._move(record, POLLING)

    def end_poll(self, record: SessionRecord[S], count: int, now: float) -> Ending | None:
        """Record that a session has stopped receiving, and has `count` more unsettled messages."""
        record.received += count
        record.unsettled += count
        if count:
            record.received_at = now
        if record.unsettled:
            self._move(record, HOLDING)
            return None
        if (ending := record.ending) is None:
            self._move(record, FREE, now)
        else:
            self._move(record, FINISHING)
        return ending

    def settle(self, record: SessionRecord[S], *, is_consumed: bool) -> Ending | None:
        """Record the outcome of one message. A polling session finishes later, because a commit could consume its next message."""
        record.unsettled -= 1
        if is_consumed:
            record.accepted += 1
        else:
            record.has_releases = True
        if record.unsettled or record.state is not HOLDING:
            return None
        self._move(record, FINISHING)
        return record.ending

    def force_rollback(self, record: SessionRecord[S]) -> None:
        """Make the transaction end in a rollback, because the session may hold a message that the application never got."""
        record.has_releases = True

    def end_transaction(self, record: SessionRecord[S], now: float) -> None:
        """Record that a finishing session has committed or rolled back."""
        record.received = record.accepted = 0
        record.has_releases = record.bypasses_pump = False
        record.transactions += 1
        self._move(record, FREE, now)

    def remove(self, record: SessionRecord[S]) -> None:
        """Record that a session is being closed, which returns its messages to the broker. Idempotent."""
        if record.state is not CLOSED:
            self._move(record, CLOSED)
            self.records.remove(record)

    def remove_idle(self, since: float, is_needed: Callable[[S], bool] = lambda _: False) -> SessionRecord[S] | None:
        """Remove and return a session that has been free since the time `since` and is not needed, or None."""
        idle = (record for record in self.free if record.idle_since <= since and not record.is_busy)
        if (record := next((record for record in idle if not is_needed(record.session)), None)) is not None:
            self.remove(record)
        return record

    def _move(self, record: SessionRecord[S], state: SlotState, now: float = 0.0) -> None:
        assert state in TRANSITIONS[record.state], f"a {record.state.name} session cannot become {state.name}"
        if record.state is FREE:
            self.free.remove(record)
        elif state is FREE:
            record.idle_since = now
            self.free.append(record)
        record.state = state
