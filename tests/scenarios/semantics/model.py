"""The model: what one application must see of one destination, by docs/rules.md and Jakarta Messaging 3.1.

It has the verbs of `application.py` and plays along: `possible` says which delivery may come now, `hand_over` hears which one came,
and each other verb changes what comes next. It knows neither threads nor the library.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from tests.scenarios.semantics.table import Case, Mode, Place, Way, Window

FIRST_PAUSE = 0.1
"""Seconds that a message waits whose listener has raised twice; doubled each time, at most `LONGEST_PAUSE` (IF-12)."""
LONGEST_PAUSE = 10.0


@dataclass(frozen=True)
class Delivery:
    """What the application sees of a message; it is marked as redelivered where the count is above 1 (IF-11)."""

    text: str
    count: int

    def __repr__(self) -> str:
        return f"{self.text}{self.count}"


@dataclass(eq=False)
class Sent:
    """One message at the provider."""

    text: str
    number: int
    selected: bool
    expires: float
    due: float
    late: bool
    """It was or is delayed, so that others may have passed it."""
    count: int = 0


class Model:
    """One destination and the one application that consumes from it. `now` gives the provider's time in seconds."""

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
        self._limit = inf if case.taken else limit  # the provider has them no more, and counts nothing
        self._browsing = case.place is Place.BROWSER
        self._browses_expired = browses_expired
        self._requeues_as_returned = requeues_as_returned
        self._by_itself = case.mode in (Mode.AUTO, Mode.DUPS_OK)
        self._numbers = 0
        self._shown: list[Sent] = []  # by a browser since it began
        self._paused = 0.0  # until then nothing comes, for a message that failed does not let others pass
        self.waiting: list[Sent] = []
        self.handed: list[Sent] = []
        """Handed over and not acknowledged, oldest first."""
        self.last: Sent | None = None
        """The message that the application works on, or has worked on last."""
        self.dead: list[str] = []
        """What went to the error destination, oldest first."""

    def send(self, text: str, now: float, *, time_to_live: float = inf, delay: float = 0.0, selected: bool = True) -> None:
        self._numbers += 1
        self.waiting.append(Sent(text, self._numbers, selected, now + time_to_live, now + delay, late=delay > 0))

    # -- what comes next ----------------------------------------------------------------------------------------------

    @property
    def due(self) -> float | None:
        """When the next message can come; None where none has to."""
        return min((max(one.due, self._paused) for one in self._coming() if not self._optional(one)), default=None)

    def _coming(self) -> list[Sent]:
        return [
            one for one in self.waiting if one.selected and one not in self._shown and (self._lives(one) or self._optional(one))
        ]

    def _lives(self, message: Sent) -> bool:
        return message.expires > max(self._now(), message.due)

    def _optional(self, message: Sent) -> bool:
        """Whether a browser shows what came while it looked is the provider's (JM 8.6), and so is whether it shows what has expired
        until that is removed."""
        return self._browsing and (message.late or (self._browses_expired and not self._lives(message)))

    def _next(self) -> list[Sent]:
        """The first that waits; and whichever need not come, or was delayed, for nobody says where among the others those come."""
        ready = sorted((one for one in self._coming() if max(one.due, self._paused) <= self._now()), key=lambda one: one.number)
        anywhere = [one for one in ready if one.late or self._optional(one)]
        return [one for one in ready if one not in anywhere][:1] + anywhere

    def possible(self) -> list[Delivery]:
        """What may be handed over now."""
        return [Delivery(one.text, one.count + 1) for one in self._next()]

    def _waits(self, delivery: Delivery) -> Sent:
        return next(one for one in self.waiting if one.text == delivery.text)

    def hand_over(self, delivery: Delivery) -> None:
        """This one was."""
        if self._case.way is Way.ITERATE:
            self._accept_by_itself()
        self.last = message = self._waits(delivery)
        if self._browsing:
            self._shown.append(message)
            return
        self.waiting.remove(message)
        message.count += 1
        if not (self._by_itself and self._case.way is Way.RECEIVE):  # that is accepted by now (IF-39)
            self.handed.append(message)

    # -- what the application does ------------------------------------------------------------------------------------

    def finish(self) -> None:
        """A listener returns: AUTO and DUPS_OK accept its message then, a loop's when the next one is asked for (IF-39)."""
        if self._case.way is Way.LISTEN:
            self._accept_by_itself()

    def _accept_by_itself(self) -> None:
        if self._by_itself:
            self.handed.clear()

    def another_took(self, delivery: Delivery) -> None:
        """Another consumer of the same queue."""
        self.waiting.remove(self._waits(delivery))

    def acknowledge(self) -> None:
        """Commit; or acknowledge the last message, unless it was given back since: in INDIVIDUAL that one, in CLIENT all."""
        if self._case.mode is Mode.TRANSACTED:
            self.handed.clear()
        elif self.last in self.handed and not self._by_itself:
            self.handed = [one for one in self.handed if one is not self.last] if self._case.mode is Mode.INDIVIDUAL else []

    def recover(self) -> None:
        """`recover`, or in a transacted session `rollback`: all that is not acknowledged comes again, in order (IF-14)."""
        self._give_back(self.handed, self._redelivery_delay)

    def fail(self) -> None:
        """The application raises. A listener's message comes again, ever later (IF-12), but where a transaction has it or it was
        taken (IF-39); otherwise the exception leaves the session."""
        if self._case.way is not Way.LISTEN:
            self.close(raised=True)
        elif self._case.taken:
            self.handed.clear()
        elif self._case.mode is not Mode.TRANSACTED and self.last is not None and self.last in self.handed:
            message = self.last
            pause = min(FIRST_PAUSE * 2 ** (message.count - 2), LONGEST_PAUSE) if message.count > 1 else 0.0
            self._give_back([message], pause)
            if self._case.window is Window.MANY:
                message.late = True  # what is in the buffer comes first
            else:
                self._paused = self._now() + pause  # order is kept (IF-16)

    def close(self, *, raised: bool = False) -> None:
        """The consumer and its session end, and another is opened. What is not acknowledged comes again without a delay (IF-14);
        what a receiver has taken is lost, a listener gets it first (RA-16)."""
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
        """Back to their places in the queue, or, after too many deliveries, to the error destination (IF-13)."""
        for message in tuple(messages):
            self.handed.remove(message)
            if message.count > self._limit:
                self.dead.append(message.text)
                continue
            if delay:
                message.due, message.late = self._now() + delay, True
            self.waiting.append(message)

    def leave(self) -> None:
        """The application ends for good, and others find what is left: on a queue also what it did not select."""
        self.close()
        self._browsing = False
        for message in self.waiting:
            message.selected |= self._case.place is not Place.DURABLE
