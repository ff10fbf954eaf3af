"""The table: which settings meet, and which cases are played of all that are possible.

Begin here. A case is one value of each column below. `story.py` plays it, the same story for all: five messages are sent, an
application takes them one after the other, and something happens to it at the third. `model.py` says what must come out, by
docs/rules.md; `application.py` does the same with the public API on one of the `providers.py`, on each of the `faces.py`.
"""

from __future__ import annotations

from enum import Enum
from itertools import product
from typing import NamedTuple

from jmsclient import AcknowledgeMode
from tests.scenarios.semantics.covering import covering

Mode = AcknowledgeMode


class Way(Enum):
    """How the application gets its messages."""

    RECEIVE = "receive"
    ITERATE = "iterate"
    LISTEN = "listen"


class Held(Enum):
    """What the messages are for the client's buffer (docs/rules.md, "Kept and taken")."""

    KEPT = "kept"
    TAKEN = "taken"


class Place(Enum):
    """Where the messages are, and what looks at them."""

    QUEUE = "queue"
    TOPIC = "topic"
    DURABLE = "durable"
    BROWSER = "browser"


class Event(Enum):
    """What happens while the application has the third message in hand."""

    STOP = "stop"
    CLOSE = "close"
    RECOVER = "recover"
    ROLL_BACK = "roll-back"
    RAISE = "raise"
    TIME_OUT = "time-out"


class Feature(Enum):
    """What is special about the messages or their place."""

    PLAIN = "plain"
    EXPIRY = "expiry"
    DELAY = "delay"
    REDELIVERY_DELAY = "redelivery-delay"
    LIMIT = "limit"
    SELECTOR = "selector"


class Window(Enum):
    """How many messages the client may prefetch (IF-16); what is read ahead has a window of its own."""

    MANY = "many"
    ONE = "one"
    NONE = "none"


class Case(NamedTuple):
    """One row of the table."""

    mode: Mode
    way: Way
    held: Held
    place: Place
    event: Event
    feature: Feature
    window: Window

    def __str__(self) -> str:
        return "-".join(str(value.value) for value in self)

    @property
    def taken(self) -> bool:
        """The client's buffer really takes them: only what AUTO and DUPS_OK accept by themselves may be taken, and only where there
        is a buffer (RA-3)."""
        by_itself = self.mode in (Mode.AUTO, Mode.DUPS_OK) and self.place is not Place.BROWSER
        return self.held is Held.TAKEN and by_itself and self.window is not Window.NONE


NEEDS: dict[object, str] = {
    Mode.TRANSACTED: "TRANSACTED",
    Place.DURABLE: "durable subscriptions",
    Place.BROWSER: "browse",
    Feature.DELAY: "delivery_delay",
    Feature.LIMIT: "administration",
    Feature.SELECTOR: "selector",
}
"""What a provider may not be able to do, in the words by which it is then refused."""


def needs(case: Case) -> set[str]:
    """What the provider of a case has to be able to do. In a transacted session the redelivery delay is the provider's (IF-14); and
    not every broker can limit the redeliveries of a topic's subscriptions."""
    needed = {NEEDS[value] for value in case if value in NEEDS}
    if case.feature is Feature.REDELIVERY_DELAY and case.mode is Mode.TRANSACTED:
        needed.add("redelivery_delay")
    if case.feature is Feature.LIMIT and case.place in (Place.TOPIC, Place.DURABLE):
        needed.add("redelivery_limit")
    return needed


def possible(case: Case) -> bool:
    """Whether the columns can meet: `recover` and `rollback` refuse each other's sessions, and a browser is only iterated."""
    if (case.event is Event.ROLL_BACK) != (case.mode is Mode.TRANSACTED) and case.event in (Event.ROLL_BACK, Event.RECOVER):
        return False
    return case.place is not Place.BROWSER or (case.way is Way.ITERATE and case.window is Window.MANY)


EVERY = [case for case in map(Case._make, product(Mode, Way, Held, Place, Event, Feature, Window)) if possible(case)]
PAIRS = covering(EVERY)
"""Every two values that can meet do: for real brokers."""
TRIPLES = covering(EVERY, strength=3)
"""Every three: for the embedded broker."""
AWAITED = [case for case in EVERY if case.way is not Way.LISTEN]
"""The cases of the asyncio face, which has no listeners."""
AWAITED_PAIRS = covering(AWAITED)
