"""Owns how the values of the contract cross the socket: destinations, specs, outcomes, statistics, errors as JSON and back. Pure.

Only what is listed here is ever made from what comes in: no name in a frame reaches any other class. Everything else raises
ProtocolError. Numbers, texts, booleans and None are themselves; a list is a list; an object has one key that says what it is.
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
from jmsclient.transport.administration import DestinationStatistics, ManagementResult, MessageHolder, MessageInfo, PendingByKind
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Outcome, ReceiverSpec, Verb
from jmsclient_embedded.attach.frames import ProtocolError

_RECORDS = {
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
    )
}
_ENUMS: dict[str, type[Enum]] = {cls.__name__: cls for cls in (DefaultReadAhead, Verb)}
_ERRORS = {name: cls for name, cls in vars(errors).items() if isinstance(cls, type) and issubclass(cls, JmsClientError)} | {
    cls.__name__: cls for cls in (TypeError, ValueError)
}
_MAX_TIMESTAMP = 1e12
"""Seconds since 1970, in 30,000 years."""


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
"""What a message's headers can be: the broker reckons with them for everybody."""


def to_json(value: Any) -> Any:
    """A value as JSON has it. Raises ConfigurationError for one that has no form here."""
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
    if is_dataclass(value) and type(value).__name__ in _RECORDS:
        return {"record": [type(value).__name__, {field.name: to_json(getattr(value, field.name)) for field in fields(value)}]}
    raise ConfigurationError(f"a value of type {type(value).__name__} cannot be sent to the process that holds the store")


def from_json(data: Any) -> Any:
    """The value again. Raises ProtocolError for what is none."""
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
    """A record; what a newer peer has more of is left out, what an older one lacks has its default."""
    name, values = payload
    kind = _RECORDS[name]
    known = {field.name for field in fields(kind)}
    return kind(**{key: from_json(value) for key, value in values.items() if key in known})


_DECODERS: dict[str, Callable[[Any], Any]] = {
    "destination": lambda payload: parse_destination(str(payload)),
    "choice": lambda payload: _ENUMS[payload[0]](payload[1]),
    "tuple": lambda payload: tuple(from_json(list(payload))),
    "map": lambda payload: {from_json(key): from_json(value) for key, value in payload},
    "record": _decode_record,
}


def error_to_json(error: Exception) -> list[Any]:
    """An error as its class and its arguments; one that is not of this library's keeps its text."""
    name = type(error).__name__
    if _ERRORS.get(name) is not type(error):
        return ["JmsClientError", [f"{name}: {error}"]]
    try:
        return [name, [to_json(argument) for argument in error.args]]
    except ConfigurationError:
        return [name, [str(error)]]


def error_from_json(data: Any) -> Exception:
    """The error again, of the same class with the same arguments. Raises ProtocolError for what is none."""
    try:
        name, arguments = data
        error: Exception = _ERRORS[name](*[from_json(argument) for argument in arguments])
    except (TypeError, ValueError, LookupError, AttributeError, RecursionError) as cause:
        raise ProtocolError(f"invalid encoded error: {cause!r}"[:200]) from cause
    return error


def plain_content(content: Content) -> PlainContent:
    """A message as a sender takes it, from one read off an envelope. Raises MessageFormatError for what no sender would give."""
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
