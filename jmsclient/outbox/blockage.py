"""Tracks why and since when a relay cannot send from an outbox queue, and decides when to name the message that blocks it."""

from __future__ import annotations

from collections.abc import Sequence, Set

from jmsclient.clock import Clock
from jmsclient.concurrency.standstill import Standstill
from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError
from jmsclient.jms.sending.send_errors import SendFailure, classify
from jmsclient.outbox.records import OutboxRow, destination_of, uuid_of

FULL_NAMING_DELAY = 120.0
"""Seconds without progress after which a full destination's first message is named, because it may never fit."""
NEXT_WARNING_DELAY = 10.0
"""Seconds without progress after which a warning names a further message, because a slow queue may reject each one in turn."""


class Blockage:
    """One queue's failures, from the start of a batch until a batch is sent without an error or the queue is empty.

    Only the relay's thread changes it. Any thread may read its attributes.
    """

    def __init__(self, destination: str, clock: Clock) -> None:
        self._destination = destination
        self._clock = clock
        self.standstill: Standstill | None = None
        """The wait since the first attempt after the queue's last progress."""
        self.retry_at: float | None = None
        """The time of the next attempt, if the last one made no progress."""
        self.suspects: Set[int] = frozenset()
        """The `BatchResult.suspects` of the last batch."""
        self.is_delayed = False
        """Whether the event `outbox_delayed` has been emitted. Progress does not reset it, so a delay is reported only once."""
        self._named: list[int] = []

    def begin_attempt(self) -> Standstill:
        """Start the standstill unless it has begun, so that a send which hangs is reported too."""
        if self.standstill is None:
            self.standstill = Standstill(self._clock, f"the broker has not confirmed a send to {display_name(self._destination)}")
        return self.standstill

    def record_progress(self) -> None:
        self.standstill = None
        self.retry_at = None

    def record_failure(
        self, error: JmsClientError | None, blocking: Sequence[OutboxRow], retry_delay: float
    ) -> Sequence[OutboxRow]:
        """Record an attempt without progress. Return the `blocking` rows if a warning should name them now."""
        standstill = self.begin_attempt()
        self.retry_at = self._clock.monotonic() + retry_delay
        is_full = error is not None and classify(error) is SendFailure.FULL
        if not blocking or (is_full and standstill.seconds < FULL_NAMING_DELAY):
            standstill.cause = f"cannot send to {display_name(self._destination)}: {error}"
            return ()

        target = destination_of(self._destination, blocking[0])  # it may be redirected
        # The uuid comes before the error, whose end may be cut off.
        standstill.cause = f"cannot send to {display_name(target)} (first message: {uuid_of(blocking[0])}): {error}"
        positions = [row.position for row in blocking]
        if positions == self._named or (self._named and standstill.seconds < NEXT_WARNING_DELAY):
            return ()
        self._named = positions
        return blocking
