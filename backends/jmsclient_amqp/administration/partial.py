"""What all administrations over AMQP share: each offers a part of the contract, and refuses the rest with its reason.

A broker's own class overrides what that broker can do. `reasons` says by the name of the call why it cannot do the others, so that
nobody has to guess. Source: transport/administration.py.
"""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import fields
from typing import Any, ClassVar, Final, NoReturn

from jmsclient.destination import Destination, Queue, Topic
from jmsclient.errors import ConfigurationError, UnsupportedFeatureError
from jmsclient.transport.administration import (
    Administration,
    DestinationStatistics,
    ManagementResult,
    MessageHolder,
    MessageInfo,
    PendingByKind,
    QuotaPolicy,
)
from jmsclient.transport.contract import Outcome, Verb

DestinationLike = str | Destination
STATES: Final = ("send", "delayed", "paused", "visible", "ordered", "receive")
UNKNOWN_STATISTICS: Final = DestinationStatistics(
    **{field.name: None for field in fields(DestinationStatistics) if field.name != "pending_by_kind"},
    pending_by_kind=PendingByKind(**{field.name: None for field in fields(PendingByKind)}),
)
"""The numbers of a broker that tells none."""


class PartialAdministration(Administration):
    """See the module."""

    product: ClassVar[str]
    unsupported_reasons: ClassVar[Mapping[str, str]]

    def _refuse(self, call: str) -> NoReturn:
        raise UnsupportedFeatureError(f"{call}: {self.product} {self.unsupported_reasons[call]}")

    def destinations(self) -> list[Destination]:
        self._refuse("destinations")

    def reset_statistics(self, destination: DestinationLike) -> None:
        self._refuse("reset_statistics")

    def messages(self, destination: DestinationLike, selector: str | None = None, state: str | None = None) -> list[MessageInfo]:
        self._refuse("messages")

    def holders(self, destination: DestinationLike | None = None) -> list[MessageHolder]:
        self._refuse("holders")

    def pause_production(self, destination: DestinationLike | None = None) -> bool:
        self._refuse("pause_production")

    def resume_production(self, destination: DestinationLike | None = None) -> bool:
        self._refuse("pause_production")

    def pause_insertion(self, destination: DestinationLike | None = None) -> bool:
        self._refuse("pause_insertion")

    def resume_insertion(self, destination: DestinationLike | None = None) -> bool:
        self._refuse("pause_insertion")

    def pause_consumption(self, destination: DestinationLike | None = None) -> bool:
        self._refuse("pause_consumption")

    def resume_consumption(self, destination: DestinationLike | None = None) -> bool:
        self._refuse("pause_consumption")

    def move(
        self,
        destination: DestinationLike,
        target: DestinationLike,
        selector: str | None = None,
        *,
        message_ids: Sequence[str] | None = None,
    ) -> ManagementResult:
        self._refuse("move")

    def delete(
        self, destination: DestinationLike, selector: str | None = None, *, message_ids: Sequence[str] | None = None
    ) -> ManagementResult:
        self._refuse("delete")

    def recover_stuck(self, owner_or_message: str, outcome: Outcome | str = "retry") -> int:
        self._refuse("recover_stuck")

    def create_quota(self, name: str, *, bytes_maximum: int = -1, messages_maximum: int = -1, policy: QuotaPolicy = "fifo") -> None:
        self._refuse("create_quota")

    # -- making -----------------------------------------------------------------------------------------------------

    def _define(self, destination: Queue | Topic, settings: dict[str, Any]) -> None:
        if isinstance(destination, Topic):
            self._create_topic(destination, _explicit_settings(Administration.create_topic, settings))
        else:
            self._create_queue(destination, _explicit_settings(Administration.create_queue, settings))

    def _create_queue(self, queue: Queue, settings: dict[str, Any]) -> None:
        """Make it with these settings, which are those that the caller gave; what is left out is the broker's own."""
        self._refuse("create_queue")

    def _create_topic(self, topic: Topic, settings: dict[str, Any]) -> None:
        """Make the topic with these settings, which are those that the caller gave."""
        self._refuse("create_topic")

    def _check_settings(self, destination: Destination, settings: Iterable[str], supported: Iterable[str]) -> None:
        """Raises UnsupportedFeatureError for what this broker has no setting for."""
        unsupported = sorted(set(settings) - set(supported))
        if unsupported:
            raise UnsupportedFeatureError(
                f"{destination.address}: {self.product} does not support {', '.join(unsupported)}; supported settings: "
                f"{', '.join(sorted(supported))}"
            )


def _explicit_settings(method: Any, settings: Mapping[str, Any]) -> dict[str, Any]:
    """What differs from the defaults of the contract's call; the error destination always, for a queue without one loses
    messages."""
    parameters = inspect.signature(method).parameters
    return {name: value for name, value in settings.items() if value != parameters[name].default or name == "error_destination"}


# -- arguments ----------------------------------------------------------------------------------------------------------


def check_state(state: str | None) -> None:
    """Raises ConfigurationError for what is none."""
    if state is not None and state.removesuffix("+transaction") not in STATES:
        raise ConfigurationError(f"state={state!r}: expected one of {', '.join(STATES)}")


def checked_verb(outcome: Outcome | str) -> Verb:
    """How messages are to be settled in their owner's place. Raises ConfigurationError for an outcome that there is not."""
    try:
        return outcome.verb if isinstance(outcome, Outcome) else Verb(outcome)
    except ValueError:
        raise ConfigurationError(f"outcome={outcome!r}: expected one of {', '.join(verb.value for verb in Verb)}") from None


# -- answers ------------------------------------------------------------------------------------------------------------


def becomes_true(condition: Callable[[], bool], timeout: float = 5.0) -> bool:
    """Poll for the effect of a request. Brokers answer a request to close a consumer or connection before they have closed it."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(0.05)
    return True


def unknown_owner_message(administration: Administration, product: str, name: str) -> str:
    """Why an owner of that name cannot be freed: there is none, or it is the id of a message, which cannot be freed alone."""
    for destination in dict.fromkeys(holder.destination for holder in administration.holders()):
        for message in administration.messages(destination, state="receive"):
            if message.message_id == name and message.owner is not None:
                return (
                    f"{name} is held by {message.owner}, and {product} can only free all of an owner's messages together: "
                    f"specify {message.owner}"
                )
    return f"{name!r} matches no held message and no owner of one"
