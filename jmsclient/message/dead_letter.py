"""Writes, reads and clears the properties that record why a message was dead-lettered (TR-45).

Any sender can set these properties. `transport/brokers/origin.py` decides when they can be trusted.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, Final

from jmsclient.message.conversion import PropertyValue

PREFIX: Final = "JMS_jmsclient_"
ORIGINAL_DESTINATION: Final = f"{PREFIX}original_destination"
SERVICE: Final = f"{PREFIX}service"
TRIGGER: Final = f"{PREFIX}trigger"
SUBSCRIPTION: Final = f"{PREFIX}subscription"
STREAM_SUBSCRIPTION: Final = f"{PREFIX}stream_subscription"
KEY: Final = f"{PREFIX}key"
FIRST_QUEUE: Final = f"{PREFIX}first_queue"
REASON: Final = f"{PREFIX}reason"
ERROR_TYPE: Final = f"{PREFIX}error_type"
ERROR_TEXT: Final = f"{PREFIX}error_text"
ERROR_AT: Final = f"{PREFIX}error_at"
DELIVERIES: Final = f"{PREFIX}deliveries"
FAILED_AT: Final = f"{PREFIX}failed_at"
FAILED_RUN: Final = f"{PREFIX}failed_run"
COPY_REFUSED: Final = f"{PREFIX}copy_refused"

IN_DOUBT: Final = "in_doubt: "
"""The prefix of the reason of a message whose handler may have done its work."""
SEND_REFUSED: Final = f"{IN_DOUBT}send_refused"
"""The reason of a message whose handler has finished, but whose outgoing messages were refused."""

ORIGIN_PROPERTIES: Final = (ORIGINAL_DESTINATION, SERVICE, TRIGGER, SUBSCRIPTION)
"""The properties that decide where a retry sends the message. They are removed wherever a sender may have written them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DeadLetterRecord:
    """The record of one failure. Each field is stored in the property of the same name, after `PREFIX`."""

    original_destination: str | None = None
    service: str | None = None
    """The namespace of the trigger's history, or else the worker's name. Older workers and brokers do not record it."""
    trigger: str | None = None
    subscription: str | None = None
    stream_subscription: str | None = None
    """The subscription again, if it is to a stream and has a durable history. A retry then goes through that history."""
    from_stream: bool | None = None
    """Whether the origin is a stream, whose address looks like a queue's."""
    key: str | None = None
    """The business key from `id_from`, in the form in which the history stores it."""
    first_queue: str | None = None
    """The name of the queue in which a trigger on a wildcard or a list first got the message. It is part of the history's id."""
    reason: str | None = None
    error_type: str | None = None
    error_text: str | None = None
    error_at: str | None = None
    deliveries: int | None = None
    failed_at: float | None = None
    failed_run: str | None = None
    """The history token of the failed run, which lets the message run again when it is requeued (TR-70)."""
    history_ttl: float | None = None
    """The seconds for which the history keeps that run's entry. The trigger's setting may have changed when the message returns."""
    copy_refused: str | None = None
    """On a parked message, why no error destination accepted its dead letter."""

    @classmethod
    def read(cls, properties: Mapping[str, PropertyValue]) -> DeadLetterRecord:
        """Return the record in a message's properties. A value that is empty or has the wrong type is ignored."""
        values: dict[str, Any] = {
            field: value
            for field, name in _PROPERTY_NAMES.items()
            if isinstance(value := properties.get(name), _FIELD_TYPES.get(field, str)) and value != ""
        }
        values.setdefault("subscription", values.get("stream_subscription"))
        return cls(**values)

    @property
    def is_in_doubt(self) -> bool:
        """Whether a requeue may repeat the handler's work."""
        return (self.reason or "").startswith(IN_DOUBT)

    @property
    def has_reused_id(self) -> bool:
        """Whether the message was dead-lettered without a run, because another body has its key."""
        return self.reason == "in_doubt: id_reused"

    def properties(self) -> dict[str, PropertyValue]:
        """Return the properties to write. Those of unset fields are None, which clears the values of an earlier failure.

        An earlier `failed_run` is kept, because the history entry still has that token.
        """
        properties = {name: getattr(self, field) for field, name in _PROPERTY_NAMES.items()}
        if self.failed_run is None:
            del properties[FAILED_RUN]
        return properties


_PROPERTY_NAMES: Final = {field.name: PREFIX + field.name for field in fields(DeadLetterRecord)}
_FIELD_TYPES: Final[dict[str, Any]] = {"from_stream": bool, "deliveries": int, "failed_at": int | float, "history_ttl": int | float}


def with_changes(properties: Mapping[str, PropertyValue], changes: Mapping[str, PropertyValue]) -> dict[str, PropertyValue]:
    """Return the properties with the changes applied. A change to None removes the property."""
    return {name: value for name, value in {**properties, **changes}.items() if value is not None or name not in changes}
