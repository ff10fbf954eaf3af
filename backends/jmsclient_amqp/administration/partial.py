"""The base class and helper functions of the AMQP administration classes.

No AMQP broker supports the whole interface in `jmsclient/transport/administration.py`. Each subclass overrides the calls that its
broker supports.
"""

from __future__ import annotations

import inspect
import time
from abc import abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import fields
from typing import Any, ClassVar, Final, NoReturn

from jmsclient.destination import Destination, Queue, Topic, display_name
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
from jmsclient.transport.contract import Outcome, ReceiverSpec, SourceStatus, Verb

DestinationLike = str | Destination
STATES: Final = ("send", "delayed", "paused", "visible", "ordered", "receive")
UNKNOWN_STATISTICS: Final = DestinationStatistics(
    **{field.name: None for field in fields(DestinationStatistics) if field.name != "pending_by_kind"},
    pending_by_kind=PendingByKind(**{field.name: None for field in fields(PendingByKind)}),
)
"""Statistics in which every value is unknown."""


class PartialAdministration(Administration):
    """An administration that raises UnsupportedFeatureError for every call that the subclass does not override.

    `unsupported_reasons` maps the name of each unsupported call to the explanation in the error message.
    """

    product: ClassVar[str]
    unsupported_reasons: ClassVar[Mapping[str, str]]
    pause_kinds: tuple[str, ...] = ()

    def _refuse(self, call: str) -> NoReturn:
        raise UnsupportedFeatureError(f"{call}: {self.product} {self.unsupported_reasons[call]}")

    @abstractmethod
    def source_status(self, spec: ReceiverSpec) -> SourceStatus:
        """Implement `Transport.source_status`. Raises ConfigurationError if the user may not manage the broker."""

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

    # -- creating destinations --------------------------------------------------------------------------------------

    def _define(self, destination: Queue | Topic, settings: dict[str, Any]) -> None:
        if isinstance(destination, Topic):
            self._create_topic(destination, _explicit_settings(Administration.create_topic, settings))
        else:
            self._create_queue(destination, _explicit_settings(Administration.create_queue, settings))

    def _create_queue(self, queue: Queue, settings: dict[str, Any]) -> None:
        """Create a queue with the settings that the caller specified. The broker's defaults apply to the rest."""
        self._refuse("create_queue")

    def _create_topic(self, topic: Topic, settings: dict[str, Any]) -> None:
        """Create a topic with the settings that the caller specified."""
        self._refuse("create_topic")

    def _check_settings(self, destination: Destination, settings: Iterable[str], supported: Iterable[str]) -> None:
        """Raise UnsupportedFeatureError if the broker does not support one of the settings."""
        unsupported = sorted(set(settings) - set(supported))
        if unsupported:
            raise UnsupportedFeatureError(
                f"{display_name(destination)}: {self.product} does not support {', '.join(unsupported)}; supported settings: "
                f"{', '.join(sorted(supported))}"
            )


def _explicit_settings(method: Any, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that differ from the defaults of `method`.

    The error destination is always included, because a queue without an error destination loses messages.
    """
    parameters = inspect.signature(method).parameters
    return {name: value for name, value in settings.items() if value != parameters[name].default or name == "error_destination"}


# -- arguments ----------------------------------------------------------------------------------------------------------


def check_state(state: str | None) -> None:
    """Raise ConfigurationError if `state` is not a known message state."""
    if state is not None and state.removesuffix("+transaction") not in STATES:
        raise ConfigurationError(f"state={state!r}: expected one of {', '.join(STATES)}")


def checked_verb(outcome: Outcome | str) -> Verb:
    """Return the verb of an outcome or of an outcome's name. Raises ConfigurationError for an unknown name."""
    try:
        return outcome.verb if isinstance(outcome, Outcome) else Verb(outcome)
    except ValueError:
        raise ConfigurationError(f"outcome={outcome!r}: expected one of {', '.join(verb.value for verb in Verb)}") from None


# -- results --------------------------------------------------------------------------------------------------------


def becomes_true(condition: Callable[[], bool], timeout: float = 5.0) -> bool:
    """Poll `condition` until it is true, and return False if `timeout` seconds pass first.

    Brokers respond to a request to close a consumer or connection before they have closed it.
    """
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(0.05)
    return True


def unknown_owner_message(administration: Administration, product: str, name: str) -> str:
    """Return the error text for a `recover_stuck` argument that matches no owner.

    If `name` is the id of a held message, the text names its owner, because a single message cannot be freed.
    """
    for destination in dict.fromkeys(holder.destination for holder in administration.holders()):
        for message in administration.messages(destination, state="receive"):
            if message.message_id == name and message.owner is not None:
                return (
                    f"{name} is held by {message.owner}, and {product} can only free all of an owner's messages together: "
                    f"specify {message.owner}"
                )
    return f"{name!r} matches no held message and no owner of one"
