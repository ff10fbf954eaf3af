"""A reference model of the deliveries from one destination to one application, by the numbered rules and Jakarta Messaging 3.1.

The model has the same operations as `application.py`. `possible` returns the deliveries that are allowed now, and `deliver` records
the delivery that happened. The other operations change what comes next. The model uses no threads and no library code.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from tests.scenarios.semantics.cases import Case, Mode, ReceiveStyle, SourceKind, Window

INITIAL_BACKOFF = 0.1
"""Seconds before redelivery after a listener's second failure. The delay then doubles up to `MAX_BACKOFF` (IF-12)."""
MAX_BACKOFF = 10.0
SHARED_ROLLBACK_PAUSE = 1.0
"""Seconds for which a listener pauses after its exception has rolled back several messages (IF-12)."""


@dataclass(frozen=True)
class Delivery:
    """A message as the application sees it. It is marked as redelivered if `count` is above 1 (IF-11)."""

    text: str
    count: int

    def __repr__(self) -> str:
        return f"{self.text}{self.count}"


@dataclass(eq=False)
class ModelMessage:
    """A message that the provider holds."""

    text: str
    number: int
    selected: bool
    expires: float
    due: float
    delayed: bool
    """Whether the message was delayed, so that other messages may have overtaken it."""
    count: int = 0
    has_failed: bool = False
    shares_transaction: bool = False
    """Whether the transaction of its latest delivery has other messages, and has not committed."""


class Model:
    """A destination and its only consuming application. `now` returns the provider's time in seconds."""

    def __init__(
        self,
        case: Case,
        now: Callable[[], float],
        *,
        redelivery_delay: float = 0.0,
        limit: float = inf,
        browses_expired: bool = False,
        requeues_as_returned: bool = False,
    ) -> None:
        self._case = case
        self._now = now
        self._redelivery_delay = redelivery_delay
        # The provider no longer has taken messages, so it cannot count their deliveries.
        self._limit = inf if case.taken else limit
        self._browsing = case.source_kind is SourceKind.BROWSER
        self._browses_expired = browses_expired
        self._requeues_as_returned = requeues_as_returned
        self._acknowledges_automatically = case.mode in (Mode.AUTO, Mode.DUPS_OK)
        self._sent_count = 0
        self._browsed: list[ModelMessage] = []  # the messages that the current browser has returned
        self._paused_until = 0.0  # Nothing is delivered before this time, because a failed message blocks later messages.
        self.waiting: list[ModelMessage] = []
        self.unacknowledged: list[ModelMessage] = []
        """The delivered but unacknowledged messages, oldest first."""
        self.last: ModelMessage | None = None
        """The application's current or most recent message."""
        self.dead_letters: list[str] = []
        """The texts of the dead-lettered messages, oldest first."""

    def send(self, text: str, now: float, *, time_to_live: float = inf, delay: float = 0.0, selected: bool = True) -> None:
        self._sent_count += 1
        self.waiting.append(ModelMessage(text, self._sent_count, selected, now + time_to_live, now + delay, delayed=delay > 0))

    # -- expected deliveries ---------------------------------------------------------------------------------------------

    @property
    def due(self) -> float | None:
        """The time at which the next message is due, or None if no delivery is required."""
        return min(
            (max(message.due, self._paused_until) for message in self._candidates() if not self._is_optional(message)), default=None
        )

    def _candidates(self) -> list[ModelMessage]:
        return [
            message
            for message in self.waiting
            if message.selected and message not in self._browsed and (self._is_unexpired(message) or self._is_optional(message))
        ]

    def _is_unexpired(self, message: ModelMessage) -> bool:
        return message.expires > max(self._now(), message.due)

    def _is_optional(self, message: ModelMessage) -> bool:
        """Return whether a browser may either show or omit the message.

        The provider decides this for a message that arrives during browsing (JM 8.6), and for an expired message that it has not
        removed yet.
        """
        return self._browsing and (message.delayed or (self._browses_expired and not self._is_unexpired(message)))

    def _next(self) -> list[ModelMessage]:
        """Return the first ready message, and all ready messages that are optional or delayed, because their order
        is unspecified.
        """
        ready = sorted(
            (message for message in self._candidates() if max(message.due, self._paused_until) <= self._now()),
            key=lambda message: message.number,
        )
        unordered = [message for message in ready if message.delayed or self._is_optional(message)]
        return [message for message in ready if message not in unordered][:1] + unordered

    def possible(self) -> list[Delivery]:
        """Return the deliveries that are allowed now."""
        return [Delivery(message.text, message.count + 1) for message in self._next()]

    def _find_waiting(self, delivery: Delivery) -> ModelMessage:
        return next(message for message in self.waiting if message.text == delivery.text)

    def deliver(self, delivery: Delivery) -> None:
        """Record that the application received this delivery."""
        if self._case.style is ReceiveStyle.ITERATE:
            self._auto_acknowledge()
        self.last = message = self._find_waiting(delivery)
        if self._browsing:
            self._browsed.append(message)
            return
        self.waiting.remove(message)
        message.count += 1
        message.shares_transaction = bool(self.unacknowledged)
        if not (
            self._acknowledges_automatically and self._case.style is ReceiveStyle.RECEIVE
        ):  # `receive` has already acknowledged it (IF-39)
            self.unacknowledged.append(message)

    # -- application operations ------------------------------------------------------------------------------------------

    def finish(self) -> None:
        """Record that a listener returned, which acknowledges its message in AUTO and DUPS_OK.

        An iterator's message is acknowledged only when the next message is requested (IF-39).
        """
        if self._case.style is ReceiveStyle.LISTEN:
            self._auto_acknowledge()

    def _auto_acknowledge(self) -> None:
        if self._acknowledges_automatically:
            self.unacknowledged.clear()

    def deliver_to_other(self, delivery: Delivery) -> None:
        """Record that another consumer of the queue received this delivery."""
        self.waiting.remove(self._find_waiting(delivery))

    def acknowledge(self) -> None:
        """Commit, or acknowledge the last message unless it has been released.

        CLIENT mode also acknowledges all earlier messages. In AUTO and DUPS_OK, the call affects only a loop's message (IF-39).
        """
        if self._case.mode is Mode.TRANSACTED:
            for message in self.unacknowledged:
                message.shares_transaction = False
            self.unacknowledged.clear()
        elif self.last in self.unacknowledged and (
            self._case.style is ReceiveStyle.ITERATE or not self._acknowledges_automatically
        ):
            self.unacknowledged = (
                [message for message in self.unacknowledged if message is not self.last]
                if self._case.mode is Mode.INDIVIDUAL
                else []
            )

    def recover(self) -> None:
        """Recover or roll back. All unacknowledged messages are redelivered in order (IF-14)."""
        self._release(self.unacknowledged, self._redelivery_delay)

    def fail(self) -> None:
        """Record that the application raised an exception.

        A listener's message is redelivered with a growing delay (IF-12), unless it was taken (IF-39). A transaction rolls back.
        Without a listener, the exception closes the session.
        """
        if self._case.style is not ReceiveStyle.LISTEN:
            self.close(raised=True)
        elif self._case.taken:
            self.unacknowledged.clear()
        elif self._case.mode is Mode.TRANSACTED:
            self._roll_back_failed_call()
        elif self.last is not None and self.last in self.unacknowledged:
            message = self.last
            backoff = min(INITIAL_BACKOFF * 2 ** (message.count - 2), MAX_BACKOFF) if message.count > 1 else 0.0
            self._release([message], backoff)
            if self._case.window is Window.MANY:
                message.delayed = True  # buffered messages are delivered first
            else:
                self._paused_until = self._now() + backoff  # order is kept (IF-16)

    @property
    def may_fail(self) -> bool:
        """Whether the model covers an exception now. It omits a second failure in a transaction, which may end the message."""
        is_transacted_listener = self._case.mode is Mode.TRANSACTED and self._case.style is ReceiveStyle.LISTEN
        return not (is_transacted_listener and self.last is not None and self.last.has_failed)

    def _roll_back_failed_call(self) -> None:
        assert self.last is not None
        self.last.has_failed = True
        self.recover()
        if self.last.shares_transaction:
            self._paused_until = self._now() + SHARED_ROLLBACK_PAUSE

    def close(self, *, raised: bool = False) -> None:
        """Record that the consumer and its session were closed and replaced.

        Unacknowledged messages are redelivered without delay (IF-14). Taken messages are lost, unless there is a listener, which
        receives them first (RA-16).
        """
        if self._case.style is ReceiveStyle.ITERATE and not raised:
            self._auto_acknowledge()
        taken = [message for message in self.waiting if self._case.taken and message.selected and message.due <= self._now()]
        self.waiting = [message for message in self.waiting if message not in taken]
        if self._case.source_kind is SourceKind.TOPIC:
            self.waiting.clear()  # the subscription ends
        if self._case.style is ReceiveStyle.LISTEN:
            self.waiting += taken
        if self._case.taken or self._case.source_kind is SourceKind.TOPIC:
            self.unacknowledged.clear()
        for message in self.unacknowledged:
            message.delayed |= self._requeues_as_returned
        self._release(self.unacknowledged, 0.0)
        self._browsed.clear()

    def _release(self, messages: list[ModelMessage], delay: float) -> None:
        """Requeue the messages at their original positions, or dead-letter them after too many deliveries (IF-13)."""
        for message in tuple(messages):
            self.unacknowledged.remove(message)
            if message.count > self._limit:
                self.dead_letters.append(message.text)
                continue
            if delay:
                message.due, message.delayed = self._now() + delay, True
            self.waiting.append(message)

    def shut_down(self) -> None:
        """Record that the application has exited.

        Other consumers get the remaining messages, on a queue even unselected messages.
        """
        self.close()
        self._browsing = False
        for message in self.waiting:
            message.selected |= self._case.source_kind is not SourceKind.DURABLE
