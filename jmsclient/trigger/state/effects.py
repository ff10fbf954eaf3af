"""The effects that policies yield and the outcomes that they return. `PolicyRunner` performs both."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from enum import Enum
from typing import Any, TypeAlias

from jmsclient.destination import Destination
from jmsclient.history.entries import Command
from jmsclient.message import PropertyValue
from jmsclient.transport.contract import Outcome
from jmsclient.trigger.delivery import ResolverRequest

# -- effects ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class QueryHistory:
    """Send a history command and receive its Reply.

    If another owner holds the entry, the policy ends and the message is released. A `resend` command is resent until the
    history responds. For any other, an outage ends the policy: `without_history` starts, or the trigger is suspended and the
    message released.

    Rules: TR-39.
    """

    command: Command
    resend: bool = True


@dataclass(frozen=True, slots=True)
class Resolve:
    """The resolver; sent back is the ResolverCall, which has ended or was given up."""

    request: ResolverRequest


@dataclass(frozen=True, slots=True)
class SendCopy:
    """A full copy to the error destination; sent back is None, or why it could not be sent."""

    destination: Destination
    properties: dict[str, PropertyValue]


@dataclass(frozen=True, slots=True)
class Wait:
    """Time, in seconds; sent back is True. An `interruptible` pause ends when the trigger stops; sent back is False then. One that
    may be `jitter` is, by up to a quarter, so that not all end together."""

    seconds: float
    interruptible: bool
    jitter: bool = False


# -- outcomes -----------------------------------------------------------------------------------------------------------


class FinalAction(Enum):
    """The ends of which nothing more is to be said."""

    RUN = "run"
    """A handler has the message next. Where that raises, `handler_failed` begins."""
    ACCEPT = "accept"
    """The provider may forget the message."""
    REPLACED = "replaced"
    """A copy is on the same queue. The provider must forget the message before another handler starts."""
    SETTLED = "settled"
    """The provider has the message back, or has forgotten it: its handler's transaction decided that."""
    LEASE_LOST = "lease_lost"
    """Another owner has the message (TR-39)."""


@dataclass(frozen=True, slots=True)
class MarkCompleted:
    """Mark the history entry `completed` with this outcome, then acknowledge the message."""

    outcome: str


@dataclass(frozen=True, slots=True)
class Redeliver:
    """Release the message for redelivery after at least `wait` seconds.

    `counted` counts the delivery even if no handler saw it. `in_order` makes later messages of an ordered trigger wait. `after_release`
    is sent to the history after the release.
    """

    outcome: Outcome
    wait: float = 0.0
    counted: bool = False
    in_order: bool = False
    after_release: Command | None = None


@dataclass(frozen=True, slots=True)
class Defer:
    """Leave the message unsettled, and decide again after `seconds`.

    Rules: TR-67.
    """

    seconds: float


PolicySteps: TypeAlias = Generator[QueryHistory | Resolve | SendCopy | Wait, Any, FinalAction | MarkCompleted | Redeliver | Defer]
Step: TypeAlias = Generator[QueryHistory | Resolve | SendCopy | Wait, Any, None]
