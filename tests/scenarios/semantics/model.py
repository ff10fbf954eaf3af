"""A reference model of the deliveries from one destination to one application, by docs/rules/ and Jakarta Messaging 3.1.

The model has the same operations as `application.py`. `possible` returns the deliveries that are allowed now, and `deliver` records
the delivery that happened. The other operations change what comes next. The model uses no threads and no library code.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from tests.scenarios.semantics.table import Case, Mode, Place, Way, Window

FIRST_PAUSE = 0.1
"""Seconds before redelivery after a listener's second failure. The delay then doubles up to `MAX_BACKOFF` (IF-12)."""
LONGEST_PAUSE = 10.0


@dataclass(frozen=True)
class Delivery:
    """A message as the application sees it. It is marked as redelivered if `count` is above 1 (IF-11)."""

    text: str
    count: int

    def __repr__(self) -> str:
        return f"{self.text}{self.count}"


@dataclass(eq=False)
class Sent:
    """A message that the provider holds."""

    text: str
    number: int
    selected: bool
    expires: float
    due: float
    late: bool
    """Whether the message was delayed, so that other messages may have overtaken it."""
    count: int = 0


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
        self._browsing = case.place is Place.BROWSER
        self._browses_expired = browses_expired
        self._requeues_as_returned = requeues_as_returned
        self._by_itself = case.mode in (Mode.AUTO, Mode.DUPS_OK)
        self._numbers = 0
        self._shown: list[Sent] = []  # the messages that the current browser has returned
        self._paused = 0.0  # Nothing is delivered before this time, because a failed message blocks later messages.
        self.waiting: list[Sent] = []
        self.handed: list[Sent] = []
        """The delivered but unacknowledged messages, oldest first."""
        self.last: Sent | None = None
        """The application's current or most recent message."""
        self.dead: list[str] = []
        """The texts of the dead-lettered messages, oldest first."""

    def send(self, text: str, now: float, *, time_to_live: float = inf, delay: float = 0.0, selected: bool = True) -> None:
        self._numbers += 1
        self.waiting.append(Sent(text, self._numbers, selected, now + time_to_live, now + delay, late=delay > 0))

    # -- expected deliveries ---------------------------------------------------------------------------------------------

    @property
    def due(self) -> float | None:
        """The time at which the next message is due, or None if no delivery is required."""
        return min((max(one.due, self._paused) for one in self._coming() if not self._optional(one)), default=None)

    def _coming(self) -> list[Sent]:
        return [
            one for one in self.waiting if one.selected and one not in self._shown and (self._lives(one) or self._optional(one))
        ]

    def _lives(self, message: Sent) -> bool:
        return message.expires > max(self._now(), message.due)

    def _optional(self, message: Sent) -> bool:
        """Return whether a browser may either show or omit the message.

        The provider decides this for a message that arrives during browsing (JM 8.6), and for an expired message that it has not
        removed yet.
        """
        return self._browsing and (message.late or (self._browses_expired and not self._lives(message)))

    def _next(self) -> list[Sent]:
        """Return the first ready message, and all ready messages that are optional or delayed, because their order
        is unspecified.
        """
        ready = sorted((one for one in self._coming() if max(one.due, self._paused) <= self._now()), key=lambda one: one.number)
        anywhere = [one for one in ready if one.late or self._optional(one)]
        return [one for one in ready if one not in anywhere][:1] + anywhere

    def possible(self) -> list[Delivery]:
        """Return the deliveries that are allowed now."""
        return [Delivery(one.text, one.count + 1) for one in self._next()]

    def _waits(self, delivery: Delivery) -> Sent:
        return next(one for one in self.waiting if one.text == delivery.text)

    def hand_over(self, delivery: Delivery) -> None:
        """Record that the application received this delivery."""
        if self._case.way is Way.ITERATE:
            self._accept_by_itself()
        self.last = message = self._waits(delivery)
        if self._browsing:
            self._shown.append(message)
            return
        self.waiting.remove(message)
        message.count += 1
        if not (self._by_itself and self._case.way is Way.RECEIVE):  # `receive` has already acknowledged it (IF-39)
            self.handed.append(message)

    # -- application operations ------------------------------------------------------------------------------------------

    def finish(self) -> None:
        """Record that a listener returned, which acknowledges its message in AUTO and DUPS_OK.

        An iterator's message is acknowledged only when the next message is requested (IF-39).
        """
        if self._case.way is Way.LISTEN:
            self._accept_by_itself()

    def _accept_by_itself(self) -> None:
        if self._by_itself:
            self.handed.clear()

    def another_took(self, delivery: Delivery) -> None:
        """Record that another consumer of the queue received this delivery."""
        self.waiting.remove(self._waits(delivery))

    def acknowledge(self) -> None:
        """Commit, or acknowledge the last message unless it has been released.

        CLIENT mode also acknowledges all earlier messages.
        """
        if self._case.mode is Mode.TRANSACTED:
            self.handed.clear()
        elif self.last in self.handed and not self._by_itself:
            self.handed = [one for one in self.handed if one is not self.last] if self._case.mode is Mode.INDIVIDUAL else []

    def recover(self) -> None:
        """Recover or roll back. All unacknowledged messages are redelivered in order (IF-14)."""
        self._give_back(self.handed, self._redelivery_delay)

    def fail(self) -> None:
        """Record that the application raised an exception.

        A listener's message is redelivered with a growing delay (IF-12), unless it is in a transaction or was taken (IF-39).
        Without a listener, the exception closes the session.
        """
        if self._case.way is not Way.LISTEN:
            self.close(raised=True)
        elif self._case.taken:
            self.handed.clear()
        elif self._case.mode is not Mode.TRANSACTED and self.last is not None and self.last in self.handed:
            message = self.last
            pause = min(FIRST_PAUSE * 2 ** (message.count - 2), LONGEST_PAUSE) if message.count > 1 else 0.0
            self._give_back([message], pause)
            if self._case.window is Window.MANY:
                message.late = True  # buffered messages are delivered first
            else:
                self._paused = self._now() + pause  # order is kept (IF-16)

    def close(self, *, raised: bool = False) -> None:
        """Record that the consumer and its session were closed and replaced.

        Unacknowledged messages are redelivered without delay (IF-14). Taken messages are lost, unless there is a listener, which
        receives them first (RA-16).
        """
        if self._case.way is Way.ITERATE and not raised:
            self._accept_by_itself()
        taken = [one for one in self.waiting if self._case.taken and one.selected and one.due <= self._now()]
        self.waiting = [one for one in self.waiting if one not in taken]
        if self._case.place is Place.TOPIC:
            self.waiting.clear()  # the subscription ends
        if self._case.way is Way.LISTEN:
            self.waiting += taken
        if self._case.taken or self._case.place is Place.TOPIC:
            self.handed.clear()
        for message in self.handed:
            message.late |= self._requeues_as_returned
        self._give_back(self.handed, 0.0)
        self._shown.clear()

    def _give_back(self, messages: list[Sent], delay: float) -> None:
        """Requeue the messages at their original positions, or dead-letter them after too many deliveries (IF-13)."""
        for message in tuple(messages):
            self.handed.remove(message)
            if message.count > self._limit:
                self.dead.append(message.text)
                continue
            if delay:
                message.due, message.late = self._now() + delay, True
            self.waiting.append(message)

    def leave(self) -> None:
        """Record that the application has exited.

        Other consumers get the remaining messages, on a queue even unselected messages.
        """
        self.close()
        self._browsing = False
        for message in self.waiting:
            message.selected |= self._case.place is not Place.DURABLE
