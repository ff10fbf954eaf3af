"""Tests encoding and decoding of performatives and termini, including the errors for malformed input."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.engine.dispositions import disposition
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
)  # fmt: skip
from jmsclient_amqp.engine.performatives import (
    COMPOSITE_TYPES,
    TERMINUS,
    Attach,
    Coordinator,
    Disposition,
    Open,
    Performative,
    Source,
    Target,
    decode_performative,
    encode_composite,
)  # fmt: skip
from jmsclient_amqp.primitives import Described, Symbol, described, encode_list, symbol, text, uint, ulong

_SYMBOL = st.text(st.characters(min_codepoint=33, max_codepoint=126), min_size=1, max_size=20)
_TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
_SYMBOLS = st.lists(_SYMBOL, min_size=1, max_size=3).map(tuple)
_FILTER = st.dictionaries(_SYMBOL.map(Symbol), st.builds(Described, _SYMBOL.map(Symbol), _TEXT), min_size=1, max_size=2)
VALUES: dict[FieldType, st.SearchStrategy[Any]] = {
    BOOLEAN: st.booleans(),
    UBYTE: st.integers(0, 255),
    USHORT: st.integers(0, (1 << 16) - 1),
    UINT: st.integers(0, (1 << 32) - 1),
    ULONG: st.integers(0, (1 << 64) - 1),
    STRING: _TEXT,
    SYMBOL: _SYMBOL,
    SYMBOLS: _SYMBOLS,
    BINARY: st.binary(max_size=300),
    MAP: _FILTER,
    ERROR: st.builds(Condition, _SYMBOL, _TEXT, st.none() | st.dictionaries(_SYMBOL, _TEXT, min_size=1, max_size=2)),
    ANY: st.just(Described(0x24, [])),
}


def composites(kind: type[Any]) -> st.SearchStrategy[Any]:
    """Return a strategy for performatives or termini of this type, with some fields omitted."""
    fields = []
    for name, expected in zip(kind._fields, COMPOSITE_TYPES[kind][2], strict=True):
        value = (
            VALUES[expected]
            if expected is not TERMINUS
            else st.one_of(composites(Source), composites(Target), composites(Coordinator))
        )
        default = kind._field_defaults.get(name, value)
        fields.append(value if default is value else st.one_of(st.just(default), value))
    return st.builds(kind, *fields)


@given(
    st.sampled_from([kind for kind in COMPOSITE_TYPES if kind not in (Source, Target, Coordinator)]).flatmap(composites),
    st.binary(max_size=20),
)
def test_performatives_round_trip(performative: Performative, payload: bytes) -> None:
    data = encode_composite(performative) + payload
    assert decode_performative(memoryview(data)) == (performative, len(data) - len(payload))


def test_symbolic_descriptor_is_accepted() -> None:
    data = b"\x00" + symbol("amqp:open:list") + encode_list([text("me")])
    assert decode_performative(memoryview(data))[0] == Open("me")


WRONG: list[tuple[str, bytes, str]] = [
    ("a field is missing", described(0x10, encode_list([])), "open without container_id"),
    ("another type", described(0x12, encode_list([uint(7), uint(0), b"\x41"])), "name of attach: 7 is not of type str"),
    ("too large", described(0x10, encode_list([text("me"), text("h"), uint(9), ulong(1 << 40)])), "channel_max of open"),
    ("no performative", described(0x99, encode_list([])), "is neither a performative"),
    ("a terminus", described(0x28, encode_list([])), "expected a performative, found a terminus"),
    ("no list", described(0x10, text("me")), "is neither a performative"),
    ("not described", text("me"), "is neither a performative"),
    ("cut", described(0x10, encode_list([text("me")]))[:-1], "ends in the middle"),
    ("nothing", b"\x00", "ends in the middle"),
]


@pytest.mark.parametrize(("data", "reason"), [row[1:] for row in WRONG], ids=[row[0] for row in WRONG])
def test_malformed_performative_raises_with_reason(data: bytes, reason: str) -> None:
    with pytest.raises(MessageFormatError, match=reason):
        decode_performative(memoryview(data))


@pytest.mark.parametrize("last", [7, 9])
@pytest.mark.parametrize("state", [b"\x00\x53\x24\x45", b"\x00\x53\x25" + encode_list([text("x" * 300)])])
def test_specialized_disposition_encoder_matches_generic_encoder(last: int, state: bytes) -> None:
    decoded, _ = decode_performative(memoryview(disposition(True, 7, last, state)))
    expected, _ = decode_performative(memoryview(encode_composite(Disposition(True, 7, last, settled=True, state=state))))
    assert isinstance(decoded, Disposition)
    assert decoded._replace(last=7 if decoded.last is None else decoded.last) == expected


def test_attach_round_trips_filters_capabilities_and_dynamic_source() -> None:
    """Servers and management clients need link pairs, dynamic nodes, described filters and capabilities in both directions."""
    sql = {Symbol("sql"): Described(Symbol("amqp:sql-filter"), "priority > 4")}
    policy = {Symbol("lifetime-policy"): Described(0x2B, [])}
    attach = Attach(
        "pair", 3, True,
        source=Source(dynamic=True, dynamic_node_properties=policy, filter=sql),
        target=Target("$management"),
        offered_capabilities=("queue",), desired_capabilities=("LINK_PAIR_V1_0",), properties={Symbol("paired"): True},
    )  # fmt: skip
    assert decode_performative(memoryview(encode_composite(attach)))[0] == attach
