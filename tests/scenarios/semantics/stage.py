"""The stage: the model and the application side by side, each step done by both, and compared.

Owns what the scripted `story.py` and the random walk have in common: the destination of a case, what is sent there, and whether
what comes is what the model says. It must not know in which order things happen.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf
from typing import Any

from jmsclient import Queue, Topic
from jmsclient.destination import Destination
from tests.scenarios.semantics.application import APPLICATIONS
from tests.scenarios.semantics.model import Delivery, Model
from tests.scenarios.semantics.providers import Provider
from tests.scenarios.semantics.table import Case, Held, Place

LIMIT = 2
"""Redeliveries, where there is a limit."""
MOMENT = 0.01
"""Seconds of real time in which what would come too early comes."""
SELECTOR = "colour = 'blue'"


class Stage:
    """One case on one provider. Each call raises AssertionError where something comes out otherwise than the rules say.

    `delay` is the session's redelivery delay in seconds; `limited`: the destination has a redelivery limit; `selective`: the
    application has a selector."""

    def __init__(
        self, case: Case, provider: Provider, *, delay: float = 0.0, limited: bool = False, selective: bool = False
    ) -> None:
        self.case = case
        self.provider = provider
        kind = Topic if case.place in (Place.TOPIC, Place.DURABLE) else Queue
        name = provider.name(kind, limit=LIMIT if limited else None)
        self._destination: Destination = kind(name, read_ahead_allowed="yes" if case.held is Held.TAKEN else "no")
        self._selector = SELECTOR if selective else None
        self.model = Model(
            case,
            provider.now,
            redelivery_delay=delay,
            limit=LIMIT if limited else inf,
            browses_expired=provider.browses_expired,
            requeues_as_returned=provider.requeues_as_returned,
        )
        self.application = APPLICATIONS[case.way](case, provider, self._destination, self._selector, delay)
        self._told: list[str] = []

    def __str__(self) -> str:
        """What went well so far."""
        return " ".join(self._told)

    def tell(self, what: str) -> None:
        """Note what happens, for whoever reads of a failure."""
        self._told.append(what)

    # -- messages -----------------------------------------------------------------------------------------------------

    def send(self, text: str, **special: Any) -> None:
        """Send a message; `special` as `Model.send` has it."""
        now = self.provider.now()
        self.provider.send(self._destination, text, persistent=self.case.held is Held.KEPT, **special)
        self.model.send(text, now, **special)

    def next(self) -> Delivery | None:
        """Have the application get the next message; time passes where nothing else brings one. None where there is none."""
        due = self.model.due
        if due is None:
            return None
        if self.provider.stands_still and due > self.provider.now():
            time.sleep(MOMENT)
            self.nothing_comes()  # too early
            self.provider.wait_until(due)
        delivery = self._taken(self.application.take, "the application gets")
        self.model.hand_over(delivery)
        return delivery

    def nothing_comes(self) -> None:
        """The application gets nothing now, but what a browser may show or not."""
        while (delivery := self.application.surplus()) is not None:
            self.model.hand_over(self._expected(delivery, self.model.possible(), "the application still gets"))

    def _taken(self, take: Callable[[], Delivery | None], what: str) -> Delivery:
        """What somebody waits for and gets: time may pass meanwhile, so it is what could come before, or can now."""
        before = self.model.possible()
        seen = take()
        return self._expected(seen, list(dict.fromkeys([*before, *self.model.possible()])), what)

    def _expected(self, seen: Delivery | None, possible: list[Delivery], what: str) -> Delivery:
        """Which of the possible deliveries this is."""
        for delivery in possible:
            if seen is not None and self.provider.agrees(seen, delivery, self.case.place):
                self.tell(repr(delivery))
                return delivery
        raise AssertionError(f"{self}: then {what} {seen or 'nothing'} instead of {possible}")

    def others_take(self, *, all_of_it: bool = False) -> None:
        """Another consumer gets the next message; or all that is left, and no more."""
        with self.application.another(None if all_of_it else self._selector) as receive:
            while (due := self.model.due) is not None:
                self.provider.wait_until(due)
                self.model.another_took(self._taken(lambda: receive(None), "another consumer gets"))
                if not all_of_it:
                    return
            surplus = receive(0)
            assert surplus is None, f"{self}: then {surplus} is left over"

    # -- what the application does with the message it has ------------------------------------------------------------

    def acknowledge(self) -> None:
        """Acknowledge, or commit."""
        self.application.acknowledge()
        self.model.acknowledge()

    def finish(self) -> None:
        """Go on: a listener returns."""
        self.application.finish()
        self.model.finish()

    def recover(self) -> None:
        """Recover, or roll back."""
        self.tell("recover")
        self.model.recover()  # first, for the delay begins before the call returns
        self.application.recover()

    def fail(self) -> None:
        """Raise."""
        self.tell("raise")
        self.model.fail()
        self.application.fail()

    def close(self) -> None:
        """Close the consumer, and go on with another session."""
        self.tell("close")
        self.application.close()
        self.finish()
        self.model.close()

    def stop_and_start(self) -> None:
        """The connection; it changes nothing."""
        self.tell("stop")
        self.application.stop_and_start()

    def idle(self) -> None:
        """Take nothing for so long that what is kept goes back, and another consumer can have it."""
        self.tell("idle")
        self.application.idle()

    def leave(self) -> None:
        """The application ends for good: others find what the model says, and so does the error destination."""
        self.tell("end")
        self.application.end()
        self.model.leave()
        self.others_take(all_of_it=True)
        self.application.unsubscribe()
        expected = sorted(self.model.dead)
        dead = sorted(self.provider.dead(self._destination, len(expected)))
        assert dead == expected, f"{self}: then {dead} went to the error destination instead of {expected}"
        self.provider.check()
