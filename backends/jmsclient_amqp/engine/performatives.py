"""The performatives and termini of AMQP 1.0, with a table-driven encoder and decoder.

An absent field takes its default. A missing mandatory field, or a field of the wrong type, is a decode error. See AMQP 1.0 sections
2.7, 3.5, 4.5.1 and 5.3.3.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.engine.errors import Condition
from jmsclient_amqp.engine.fields import (
    ANY,
    BINARY,
    BOOLEAN,
    ERROR,
    MAP,
    STRING,
    SYMBOL,
    SYMBOLS,
    UBYTE,
    UINT,
    ULONG,
    USHORT,
    FieldType,
)
from jmsclient_amqp.primitives import NULL, Described, described, encode_list, read, skip, truncation_error

Symbols = tuple[str, ...] | bytes
"""A tuple of symbols, or an array of symbols that is already encoded."""
Value = Any
"""A value of any type. `bytes` stands for a value that is already encoded."""


# -- termini ------------------------------------------------------------------------------------------------------------


class Source(NamedTuple):
    """The terminus from which a link's messages originate."""

    address: str | None = None
    durable: int = 0
    expiry_policy: str = "session-end"
    timeout: int = 0
    dynamic: bool = False
    dynamic_node_properties: Value = None
    distribution_mode: str | None = None
    filter: Value = None
    default_outcome: Value = None
    outcomes: Symbols = ()
    capabilities: Symbols = ()


class Target(NamedTuple):
    """The terminus to which a link's messages are sent."""

    address: str | None = None
    durable: int = 0
    expiry_policy: str = "session-end"
    timeout: int = 0
    dynamic: bool = False
    dynamic_node_properties: Value = None
    capabilities: Symbols = ()


class Coordinator(NamedTuple):
    """The target of a link that declares and discharges transactions."""

    capabilities: Symbols = ()


Terminus = Source | Target | Coordinator
DURABLE_NONE: Final = 0
DURABLE_UNSETTLED_STATE: Final = 2
"""The terminus durability that retains unsettled deliveries as well as the configuration."""


def _read_terminus(value: Any) -> Terminus:
    terminus = _build_composite(value)
    if not isinstance(terminus, Source | Target | Coordinator):
        raise TypeError(f"{value!r} is not a terminus")
    return terminus


# The lambda defers the lookup of a function that is defined below.
TERMINUS: Final = FieldType("terminus", _read_terminus, lambda value: encode_composite(value))  # noqa: PLW0108

# -- performatives ------------------------------------------------------------------------------------------------------


class Open(NamedTuple):
    """Opens a connection and announces the sender's limits and capabilities."""

    container_id: str
    hostname: str | None = None
    max_frame_size: int = 0xFFFFFFFF
    channel_max: int = 0xFFFF
    idle_time_out: int | None = None
    outgoing_locales: Symbols = ()
    incoming_locales: Symbols = ()
    offered_capabilities: Symbols = ()
    desired_capabilities: Symbols = ()
    properties: Value = None


class Begin(NamedTuple):
    """Begins a session on a channel."""

    remote_channel: int | None
    next_outgoing_id: int
    incoming_window: int
    outgoing_window: int
    handle_max: int = 0xFFFFFFFF
    offered_capabilities: Symbols = ()
    desired_capabilities: Symbols = ()
    properties: Value = None


class Attach(NamedTuple):
    """Attaches a link to a session. `role` is True if the receiver sends this frame."""

    name: str
    handle: int
    role: bool
    snd_settle_mode: int = 2
    rcv_settle_mode: int = 0
    source: Terminus | None = None
    target: Terminus | None = None
    unsettled: Value = None
    incomplete_unsettled: bool = False
    initial_delivery_count: int | None = None
    max_message_size: int = 0
    offered_capabilities: Symbols = ()
    desired_capabilities: Symbols = ()
    properties: Value = None


class Flow(NamedTuple):
    """Updates a session's windows and, if `handle` is set, a link's credit."""

    next_incoming_id: int | None
    incoming_window: int
    next_outgoing_id: int
    outgoing_window: int
    handle: int | None = None
    delivery_count: int | None = None
    link_credit: int | None = None
    available: int | None = None
    drain: bool = False
    echo: bool = False
    properties: Value = None


class Transfer(NamedTuple):
    """Transfers a message, or one fragment of a message."""

    handle: int
    delivery_id: int | None = None
    delivery_tag: bytes | None = None
    message_format: int | None = None
    settled: bool | None = None
    more: bool = False
    rcv_settle_mode: int | None = None
    state: Value = None
    resume: bool = False
    aborted: bool = False
    batchable: bool = False


class Disposition(NamedTuple):
    """Reports the state of a range of deliveries. `role` is True if the receiver sends this frame."""

    role: bool
    first: int
    last: int | None = None
    settled: bool = False
    state: Value = None
    batchable: bool = False


class Detach(NamedTuple):
    """Detaches a link. If `closed` is set, the link cannot be resumed."""

    handle: int
    closed: bool = False
    error: Condition | None = None


class End(NamedTuple):
    """Ends a session."""

    error: Condition | None = None


class Close(NamedTuple):
    """Closes a connection."""

    error: Condition | None = None


class SaslMechanisms(NamedTuple):
    """Lists the SASL mechanisms that the server offers."""

    mechanisms: Symbols


class SaslInit(NamedTuple):
    """Selects a SASL mechanism and carries the client's initial response."""

    mechanism: str
    initial_response: bytes | None = None
    hostname: str | None = None


class SaslChallenge(NamedTuple):
    """Carries a SASL challenge from the server."""

    challenge: bytes


class SaslResponse(NamedTuple):
    """Carries the client's response to a SASL challenge."""

    response: bytes


class SaslOutcome(NamedTuple):
    """Reports the result of SASL authentication. A `code` of 0 means success."""

    code: int
    additional_data: bytes | None = None


Performative = (
    Open | Begin | Attach | Flow | Transfer | Disposition | Detach | End | Close
    | SaslMechanisms | SaslInit | SaslChallenge | SaslResponse | SaslOutcome
)  # fmt: skip

# -- descriptor codes and field types -----------------------------------------------------------------------------------

_TERMINUS_FIELDS: Final = (STRING, UINT, SYMBOL, UINT, BOOLEAN, MAP)
COMPOSITE_TYPES: Final[dict[type[Any], tuple[int, str, tuple[FieldType, ...]]]] = {
    Open: (0x10, "open", (STRING, STRING, UINT, USHORT, UINT, SYMBOLS, SYMBOLS, SYMBOLS, SYMBOLS, MAP)),
    Begin: (0x11, "begin", (USHORT, UINT, UINT, UINT, UINT, SYMBOLS, SYMBOLS, MAP)),
    Attach: (
        0x12, "attach",
        (STRING, UINT, BOOLEAN, UBYTE, UBYTE, TERMINUS, TERMINUS, MAP, BOOLEAN, UINT, ULONG, SYMBOLS, SYMBOLS, MAP),
    ),
    Flow: (0x13, "flow", (UINT, UINT, UINT, UINT, UINT, UINT, UINT, UINT, BOOLEAN, BOOLEAN, MAP)),
    Transfer: (0x14, "transfer", (UINT, UINT, BINARY, UINT, BOOLEAN, BOOLEAN, UBYTE, ANY, BOOLEAN, BOOLEAN, BOOLEAN)),
    Disposition: (0x15, "disposition", (BOOLEAN, UINT, UINT, BOOLEAN, ANY, BOOLEAN)),
    Detach: (0x16, "detach", (UINT, BOOLEAN, ERROR)),
    End: (0x17, "end", (ERROR,)),
    Close: (0x18, "close", (ERROR,)),
    Source: (0x28, "source", (*_TERMINUS_FIELDS, SYMBOL, MAP, ANY, SYMBOLS, SYMBOLS)),
    Target: (0x29, "target", (*_TERMINUS_FIELDS, SYMBOLS)),
    Coordinator: (0x30, "coordinator", (SYMBOLS,)),
    SaslMechanisms: (0x40, "sasl-mechanisms", (SYMBOLS,)),
    SaslInit: (0x41, "sasl-init", (SYMBOL, BINARY, STRING)),
    SaslChallenge: (0x42, "sasl-challenge", (BINARY,)),
    SaslResponse: (0x43, "sasl-response", (BINARY,)),
    SaslOutcome: (0x44, "sasl-outcome", (UBYTE, BINARY)),
}  # fmt: skip
_BY_DESCRIPTOR: Final[dict[Any, type[Any]]] = {
    key: kind for kind, (code, name, _) in COMPOSITE_TYPES.items() for key in (code, f"amqp:{name}:list")
}


def encode_composite(value: Any) -> bytes:
    """Encode a performative or terminus. Fields with their default value become null, and trailing nulls are omitted."""
    code, _, types = COMPOSITE_TYPES[type(value)]
    defaults = value._field_defaults
    parts = [
        NULL if field is None or field == defaults.get(name, None) else kind.write(field)
        for name, field, kind in zip(value._fields, value, types, strict=True)
    ]
    while parts and parts[-1] is NULL:
        parts.pop()
    return described(code, encode_list(parts))


def decode_performative(body: memoryview) -> tuple[Performative, int]:
    """Decode the performative in a frame body, and return it with the offset of the payload. Raises MessageFormatError."""
    try:
        end = skip(body, 0)
    except IndexError as error:
        raise truncation_error(0) from error
    if end > len(body):
        raise truncation_error(0)
    value, _ = read(bytes(body[:end]))
    try:
        performative = _build_composite(value)
    except TypeError as error:
        raise MessageFormatError(str(error)) from None
    if isinstance(performative, Source | Target | Coordinator):
        raise MessageFormatError("expected a performative, found a terminus")
    return performative, end


def _build_composite(value: Any) -> Any:
    """Convert a described list to a performative or terminus. Raises TypeError for an unknown descriptor or an invalid field."""
    kind = _BY_DESCRIPTOR.get(value.descriptor) if isinstance(value, Described) else None
    if kind is None or not isinstance(value.value, list):
        raise TypeError(f"{value!r} is neither a performative nor a terminus")
    _, name, types = COMPOSITE_TYPES[kind]
    defaults = kind._field_defaults
    fields: list[Any] = []
    values = value.value
    for index, (field_name, field_type) in enumerate(zip(kind._fields, types, strict=True)):
        field = values[index] if index < len(values) else None
        if field is not None:
            try:
                fields.append(field_type.read(field))
            except TypeError as error:
                raise TypeError(f"{field_name} of {name}: {error}") from None
        elif field_name in defaults:
            fields.append(defaults[field_name])
        elif field_name in _NULLABLE_FIELDS:
            fields.append(None)
        else:
            raise TypeError(f"{name} without {field_name}")
    return kind(*fields)


_NULLABLE_FIELDS: Final = ("remote_channel", "next_incoming_id")
"""The fields that may be null but have no default, so that code that builds a frame must set them explicitly."""
