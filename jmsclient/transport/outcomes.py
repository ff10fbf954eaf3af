"""The outcomes with which the core settles a delivery. Part of the backend contract; import them from `contract`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from types import MappingProxyType

from jmsclient.message import PropertyValue


class Verb(Enum):
    """The ways to settle a delivery."""

    ACCEPT = "accept"
    """Remove the message."""
    RELEASE = "release"
    """Requeue a message that the application never saw, in its original position and with its delivery count unchanged."""
    RETRY = "retry"
    """Requeue a failed message in its original position, increment its delivery count and apply the redelivery limit."""
    RETRY_ELSEWHERE = "retry_elsewhere"
    """Like RETRY, but do not offer the message to this receiver again."""
    DEAD_LETTER = "dead_letter"
    """Reject the message. `Capabilities.reject` describes how the broker handles it."""
    EXPIRE = "expire"
    """Discard an undelivered message as expired. If it has not expired by the broker's clock, offer it only to other receivers."""


_NO_PROPERTIES: Mapping[str, PropertyValue] = MappingProxyType({})


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """The way to settle a delivery: a verb and its parameters.

    The core sets `delay` and `back_off` only if the backend declares `Capabilities.delayed_release`.
    """

    verb: Verb
    delay: float = 0.0
    """The session's redelivery delay in seconds. The destination's own delay overrides it."""
    back_off: float = 0.0
    """The minimum delay before the redelivery, in seconds."""
    reason: str | None = None
    """A short explanation of why the delivery is settled this way."""
    properties: Mapping[str, PropertyValue] = field(default_factory=lambda: _NO_PROPERTIES)
    """Properties to add to a dead-lettered copy."""


ACCEPT = Outcome(verb=Verb.ACCEPT)
RELEASE = Outcome(verb=Verb.RELEASE)
RETRY = Outcome(verb=Verb.RETRY)
RETRY_ELSEWHERE = Outcome(verb=Verb.RETRY_ELSEWHERE)
EXPIRE = Outcome(verb=Verb.EXPIRE)
