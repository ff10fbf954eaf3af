"""Defines the settings of the semantics tests, and selects the combinations to run. Read this file first.

A case has one value of each enum below. `scenario.py` runs the same scenario for every case: five messages are sent, an application
receives them in turn, and an event happens at the third. `model.py` computes the expected result from the rules. `application.py`
performs the same steps through the public API, on a provider from `providers.py` and with an adapter from `api_adapters.py`.
"""

from __future__ import annotations

from enum import Enum
from itertools import product
from typing import NamedTuple

from jmsclient import AcknowledgeMode
from tests.scenarios.semantics.covering import covering

Mode = AcknowledgeMode


class ReceiveStyle(Enum):
    """How the application gets its messages."""

    RECEIVE = "receive"
    ITERATE = "iterate"
    LISTEN = "listen"


class Buffering(Enum):
    """Whether buffered messages are kept or taken (see docs/guide/8-read-ahead.md)."""

    KEPT = "kept"
    TAKEN = "taken"


class SourceKind(Enum):
    """The kind of destination and consumer."""

    QUEUE = "queue"
    TOPIC = "topic"
    DURABLE = "durable"
    BROWSER = "browser"


class Event(Enum):
    """The event that happens while the application processes the third message."""

    STOP = "stop"
    CLOSE = "close"
    RECOVER = "recover"
    ROLL_BACK = "roll-back"
    RAISE = "raise"
    TIME_OUT = "time-out"


class Feature(Enum):
    """The optional feature that the messages or their destination use."""

    PLAIN = "plain"
    EXPIRY = "expiry"
    DELAY = "delay"
    REDELIVERY_DELAY = "redelivery-delay"
    LIMIT = "limit"
    SELECTOR = "selector"


class Window(Enum):
    """The number of messages that the client may prefetch (IF-16). Read ahead has a separate window."""

    MANY = "many"
    ONE = "one"
    NONE = "none"


class Case(NamedTuple):
    """One combination of settings."""

    mode: Mode
    style: ReceiveStyle
    buffering: Buffering
    source_kind: SourceKind
    event: Event
    feature: Feature
    window: Window

    def __str__(self) -> str:
        return "-".join(str(value.value) for value in self)

    @property
    def taken(self) -> bool:
        """Whether messages are really taken. That requires a buffer, and automatic acknowledgement in AUTO or DUPS_OK (RA-3)."""
        is_automatic = self.mode in (Mode.AUTO, Mode.DUPS_OK) and self.source_kind is not SourceKind.BROWSER
        return self.buffering is Buffering.TAKEN and is_automatic and self.window is not Window.NONE


REQUIRED_FEATURES: dict[object, str] = {
    Mode.TRANSACTED: "TRANSACTED",
    SourceKind.DURABLE: "durable subscriptions",
    SourceKind.BROWSER: "browse",
    Feature.DELAY: "delivery_delay",
    Feature.LIMIT: "administration",
    Feature.SELECTOR: "selector",
}
"""The provider feature that each setting requires, named as in its UnsupportedFeatureError."""


def required_features(case: Case) -> set[str]:
    """Return the provider features that a case requires.

    In a transacted session the provider implements the redelivery delay (IF-14). Not every broker can limit the redeliveries of a
    topic subscription.
    """
    needed = {REQUIRED_FEATURES[value] for value in case if value in REQUIRED_FEATURES}
    if case.feature is Feature.REDELIVERY_DELAY and case.mode is Mode.TRANSACTED:
        needed.add("redelivery_delay")
    if case.feature is Feature.LIMIT and case.source_kind in (SourceKind.TOPIC, SourceKind.DURABLE):
        needed.add("redelivery_limit")
    return needed


def possible(case: Case) -> bool:
    """Return whether the settings are compatible.

    `rollback` requires a transacted session, `recover` requires a non-transacted session, and a browser can only be iterated.
    """
    if (case.event is Event.ROLL_BACK) != (case.mode is Mode.TRANSACTED) and case.event in (Event.ROLL_BACK, Event.RECOVER):
        return False
    return case.source_kind is not SourceKind.BROWSER or (case.style is ReceiveStyle.ITERATE and case.window is Window.MANY)


ALL_CASES = [
    case for case in map(Case._make, product(Mode, ReceiveStyle, Buffering, SourceKind, Event, Feature, Window)) if possible(case)
]
PAIRS = covering(ALL_CASES)
"""Cases that cover every compatible pair of values."""
ASYNCIO_CASES = [case for case in ALL_CASES if case.style is not ReceiveStyle.LISTEN]
"""The cases for the asyncio API, which has no listeners."""
ASYNCIO_PAIRS = covering(ASYNCIO_CASES)
