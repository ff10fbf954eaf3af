"""Converts destinations, receiver specs, outcomes, statistics and errors to and from JSON for the attach protocol. Does no I/O.

The decoder instantiates only the classes listed in this module, and raises ProtocolError for any other name. Numbers, strings,
booleans, None and lists map directly to JSON. Every other value becomes an object with one key, which names its kind.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any

from jmsclient import errors
from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import ConfigurationError, JmsClientError, MessageFormatError
from jmsclient.message import Content, PlainContent
from jmsclient.message.conversion import checked_scalar
from jmsclient.message.json_text import json_type
from jmsclient.message.wire import check_content_headers
from jmsclient.options import DefaultReadAhead
from jmsclient.transport.administration import (
    DestinationStatistics,
    ManagementResult,
    MessageHolder,
    MessageInfo,
    PendingByKind,
    SubscriptionInfo,
)
from jmsclient.transport.brokers.replies import TemporaryQueueGoneError
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Outcome, ReceiverSpec, Verb
from jmsclient_embedded.attach.frames import ProtocolError

_DATACLASSES = {
    cls.__name__: cls
    for cls in (
        Capabilities,
        DestinationStatistics,
        ManagementResult,
        MessageHolder,
        MessageInfo,
        Outcome,
        PendingByKind,
        ReceiverSpec,
        SubscriptionInfo,
    )
}
_ENUMS: dict[str, type[Enum]] = {cls.__name__: cls for cls in (DefaultReadAhead, Verb)}
_ERRORS = {name: cls for name, cls in vars(errors).items() if isinstance(cls, type) and issubclass(cls, JmsClientError)} | {
    cls.__name__: cls for cls in (TemporaryQueueGoneError, TypeError, ValueError)
}
_MAX_TIMESTAMP = 1e12
"""The upper limit for a timestamp in seconds since 1970, about 30,000 years from now."""


def _is_text(value: Any) -> bool:
    return isinstance(value, str)


def _is_time(value: Any) -> bool:
    return type(value) in (int, float) and (0 <= value < _MAX_TIMESTAMP or value == math.inf)


def _is_priority(value: Any) -> bool:
    return type(value) is int and 0 <= value <= 9


def _is_json_type(value: Any) -> bool:
    return isinstance(value, str) and json_type(value) == value


_HEADER_CHECKS: dict[str, Callable[[Any], bool]] = {
    **dict.fromkeys(("destination", "correlation_id", "reply_to", "type"), _is_text),
    "content_type": _is_json_type,
    **dict.fromkeys(("timestamp", "expiration", "delivery_time"), _is_time),
    "priority": _is_priority,
}
"""A validator for each message header. An invalid value could break the broker for all of its clients."""


def to_json(value: Any) -> Any:
    """Convert a value to its JSON form. Raises ConfigurationError for an unsupported type."""
    if value is None or isinstance(value, bool | str) or type(value) in (int, float):
        return value
    if isinstance(value, Destination):
        return {"destination": str(value)}
    if isinstance(value, Enum):
        return {"choice": [type(value).__name__, value.value]}
    if isinstance(value, list):
        return [to_json(item) for item in value]
    if isinstance(value, tuple):
        return {"tuple": [to_json(item) for item in value]}
    if isinstance(value, Mapping):
        return {"map": [[to_json(key), to_json(item)] for key, item in value.items()]}
    if is_dataclass(value) and type(value).__name__ in _DATACLASSES:
        return {"record": [type(value).__name__, {field.name: to_json(getattr(value, field.name)) for field in fields(value)}]}
    raise ConfigurationError(f"a value of type {type(value).__name__} cannot be sent to the process that holds the store")


def from_json(data: Any) -> Any:
    """Convert the output of `to_json` back to a value. Raises ProtocolError if `data` is invalid."""
    if isinstance(data, list):
        return [from_json(item) for item in data]
    if not isinstance(data, dict):
        return data
    try:
        ((kind, payload),) = data.items()
        return _DECODERS[kind](payload)
    except ProtocolError:
        raise
    except (TypeError, ValueError, LookupError, AttributeError, ArithmeticError, RecursionError) as error:
        raise ProtocolError(f"invalid encoded value: {error!r}"[:200]) from error


def _decode_record(payload: Any) -> Any:
    """Decode a dataclass. Unknown fields from a newer peer are ignored, and fields that an older peer omits get their defaults."""
    name, values = payload
    kind = _DATACLASSES[name]
    field_names = {field.name for field in fields(kind)}
    return kind(**{key: from_json(value) for key, value in values.items() if key in field_names})


_DECODERS: dict[str, Callable[[Any], Any]] = {
    "destination": lambda payload: parse_destination(str(payload)),
    "choice": lambda payload: _ENUMS[payload[0]](payload[1]),
    "tuple": lambda payload: tuple(from_json(list(payload))),
    "map": lambda payload: {from_json(key): from_json(value) for key, value in payload},
    "record": _decode_record,
}


def error_to_json(error: Exception) -> list[Any]:
    """Encode an error as its class name and arguments. An error of an unlisted class becomes a JmsClientError with its text."""
    name = type(error).__name__
    if _ERRORS.get(name) is not type(error):
        return ["JmsClientError", [f"{name}: {error}"]]
    try:
        return [name, [to_json(argument) for argument in error.args]]
    except ConfigurationError:
        return [name, [str(error)]]


def error_from_json(data: Any) -> Exception:
    """Rebuild an error from the output of `error_to_json`. Raises ProtocolError if `data` is invalid."""
    try:
        name, arguments = data
        error: Exception = _ERRORS[name](*[from_json(argument) for argument in arguments])
    except (TypeError, ValueError, LookupError, AttributeError, RecursionError) as cause:
        raise ProtocolError(f"invalid encoded error: {cause!r}"[:200]) from cause
    return error


def plain_content(content: Content) -> PlainContent:
    """Convert a decoded envelope to the content type that senders accept. Raises MessageFormatError for invalid values."""
    headers = {name: value for name in _HEADER_CHECKS if (value := content.header(name)) is not None}
    for name, value in headers.items():
        if not _HEADER_CHECKS[name](value):
            raise MessageFormatError(f"header {name} of a message cannot be {value!r}"[:300])
    wire = content.wire_details()
    if wire is not None:
        check_content_headers(wire.content_type, wire.content_encoding)
    return PlainContent(
        kind=content.kind,
        body=content.body(),
        message_id=None if content.message_id is None else str(content.message_id),
        properties={name: checked_scalar(value, f"property {name!r}") for name, value in content.properties().items()},
        persistent=bool(content.header("persistent")),
        wire=wire,
        **headers,
    )
