"""Tests decoding messages from other clients and encoding messages for them, against golden bytes."""

from __future__ import annotations

import re
import uuid
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jmsclient.errors import MessageFormatError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.conversion import Float, Int, Short
from jmsclient_amqp.codec.encoding import correlation_id, encode, encode_all
from jmsclient_amqp.codec.header import Header, HeaderCache, absolute_expiry
from jmsclient_amqp.codec.layout_cache import LayoutCache
from jmsclient_amqp.codec.sections import scan
from jmsclient_amqp.primitives import (
    NULL,
    binary,
    described,
    encode_list,
    encode_map,
    encode_simple,
    long,
    symbol,
    text,
    timestamp,
    uint,
    ulong,
)
from jmsclient_amqp.products.addresses import AddressFormat
from tests.support.amqp.sections import PLAIN, content, properties


def annotated(kind: int) -> bytes:
    return described(0x72, encode_map([symbol("x-opt-jms-msg-type"), bytes((0x51, kind))]))


def data(body: bytes) -> bytes:
    return described(0x75, binary(body))


def value(encoded: bytes) -> bytes:
    return described(0x77, encoded)


TYPED = (NULL,) * 6
JAVA = symbol("application/x-java-serialized-object")
PICKLE = symbol("application/x-python-serialize")
BODY_CASES: dict[str, tuple[bytes, MessageKind, Any]] = {
    "value null": (value(NULL), MessageKind.TEXT, None),
    "value empty text": (value(text("")), MessageKind.TEXT, ""),
    "no body": (properties(text("ID:1")), MessageKind.MESSAGE, None),
    "no section at all": (b"", MessageKind.MESSAGE, None),
    "no body, said to be a message": (annotated(0), MessageKind.MESSAGE, None),
    "null, said to be a message": (annotated(0) + value(NULL), MessageKind.MESSAGE, None),
    "empty data, said to be a message": (annotated(0) + data(b""), MessageKind.MESSAGE, None),
    "no body, said to be bytes": (annotated(3), MessageKind.BYTES, b""),
    "no body, said to be text": (annotated(5), MessageKind.TEXT, None),
    "data empty": (data(b""), MessageKind.BYTES, b""),
    "long data": (data(b"x" * 300), MessageKind.BYTES, b"x" * 300),
    "two long data sections": (data(b"x" * 300) + data(b"y" * 300), MessageKind.BYTES, b"x" * 300 + b"y" * 300),
    "long text": (value(text("größe" * 100)), MessageKind.TEXT, "größe" * 100),
    "two data sections": (data(b"ab") + data(b"c"), MessageKind.BYTES, b"abc"),
    "data of octets": (properties(*TYPED, symbol("application/octet-stream")) + data(b"\x00"), MessageKind.BYTES, b"\x00"),
    "data of text": (properties(*TYPED, symbol("text/plain")) + data("é".encode()), MessageKind.TEXT, "é"),
    "data of text in another charset": (
        properties(*TYPED, symbol("text/plain; charset=iso-8859-1")) + data(b"\xe9"), MessageKind.TEXT, "é",
    ),
    "data of JSON": (properties(*TYPED, symbol("application/json")) + data(b"{}"), MessageKind.TEXT, "{}"),
    "sequence": (described(0x76, encode_list([long(1), text("x"), NULL])), MessageKind.STREAM, [1, "x", None]),
    "two sequences": (
        described(0x76, encode_list([long(1)])) + described(0x76, encode_list([long(2)])),
        MessageKind.STREAM,
        [1, 2],
    ),
    "value list": (value(encode_list([long(1)])), MessageKind.STREAM, [1]),
    "value map": (
        value(encode_map([text("a"), NULL, text("n"), long(1), text("b"), binary(b"\x01")])),
        MessageKind.MAP,
        {"a": None, "n": 1, "b": b"\x01"},
    ),
    "value binary": (value(binary(b"x")), MessageKind.BYTES, b"x"),
    "value number": (value(long(5)), MessageKind.OBJECT, b"\x55\x05"),
    "Java object": (properties(*TYPED, JAVA) + data(b"\xac\xed"), MessageKind.OBJECT, b"\xac\xed"),
    "pickle": (properties(*TYPED, PICKLE) + data(b"\x80\x04."), MessageKind.OBJECT, b"\x80\x04."),
}  # fmt: skip


@pytest.mark.parametrize(("raw", "kind", "body"), BODY_CASES.values(), ids=BODY_CASES.keys())
def test_body_sections_decode_to_jms_kind_and_body(raw: bytes, kind: MessageKind, body: Any) -> None:
    decoded = content(raw)
    assert decoded.kind is kind
    assert decoded.body() == body
    assert decoded.sections.size >= 0


BROKEN_BODIES = {
    "a string that is not UTF-8": value(b"\xa1\x01\xff"),
    "a long string that is not UTF-8": value(b"\xb1\x00\x00\x01\x2c" + b"\xff" * 300),
    "text that is not UTF-8": properties(*TYPED, symbol("text/plain")) + data(b"\xff"),
    "text in an unknown charset": properties(*TYPED, symbol("text/plain;charset=klingon")) + data(b"x"),
    "a map with ambiguous keys": value(encode_map([long(1), long(2), text("1"), long(3)])),
    "a map that is said to be text": annotated(5) + value(encode_map([text("a"), long(2)])),
    "bytes that are said to be a map": annotated(2) + data(b"x"),
}


@pytest.mark.rule("IF-19")
@pytest.mark.parametrize("raw", BROKEN_BODIES.values(), ids=BROKEN_BODIES.keys())
def test_undecodable_body_raises_on_access(raw: bytes) -> None:
    decoded = content(raw)
    with pytest.raises(MessageFormatError):
        decoded.body()


BROKEN_FRAMES = {
    "cut": value(text("hello"))[:-1],
    "no section": b"hello",
    "a number": b"\x55\x05",
    "an unknown section": described(0x79, encode_list([])),
    "sections in the wrong order": data(b"x") + properties(text("ID:1")),
    "a section twice": properties(text("a")) + properties(text("b")),
    "bodies of two kinds": data(b"x") + value(NULL),
    "two values": value(NULL) + value(NULL),
    "a header that is no list": described(0x70, long(1)),
    "a header with a wrong type": described(0x70, encode_list([text("yes")])),
}


@pytest.mark.rule("IF-19")
@pytest.mark.parametrize("raw", BROKEN_FRAMES.values(), ids=BROKEN_FRAMES.keys())
def test_malformed_sections_are_detected_before_delivery(raw: bytes) -> None:
    with pytest.raises(MessageFormatError):
        content(raw)


@pytest.mark.rule("IF-19")
@given(st.binary(max_size=100))
def test_random_bytes_raise_only_message_format_error(raw: bytes) -> None:
    try:
        decoded = content(raw)
        expiry = absolute_expiry(raw, decoded.sections)
        assert expiry is None or expiry > 0
        decoded.body()
        dict(decoded.properties())
        decoded.message_id  # noqa: B018
    except MessageFormatError:
        pass


def test_descriptor_may_be_symbol_or_ulong() -> None:
    named = b"\x00" + symbol("amqp:amqp-value:*") + text("x")
    wide = b"\x00\x80" + (0x77).to_bytes(8, "big") + text("x")
    assert content(named).body() == content(wide).body() == "x"


IDS = [
    (text("ID:x"), "ID:x"),
    (text("plain-id"), "ID:AMQP_NO_PREFIX:plain-id"),
    (b"\x98" + uuid.UUID(int=7).bytes, f"ID:AMQP_UUID:{uuid.UUID(int=7)}"),
    (ulong(9), "ID:AMQP_ULONG:9"),
    (binary(b"\x01\x02"), "ID:AMQP_BINARY:0102"),
    (text("ID:AMQP_ULONG:x"), "ID:AMQP_STRING:ID:AMQP_ULONG:x"),
    (text("ID:AMQP_ULONG:9"), "ID:AMQP_STRING:ID:AMQP_ULONG:9"),
    (text("ID:AMQP_other"), "ID:AMQP_other"),
    (NULL, None),
]


@pytest.mark.parametrize(("encoded", "expected"), IDS)
def test_message_id_of_each_amqp_type_is_decoded(encoded: bytes, expected: str | None) -> None:
    assert content(properties(encoded)).message_id == expected


@pytest.mark.parametrize(("encoded", "expected"), [*IDS[2:8], (text("corr"), "corr"), (text("ID:x"), "ID:x")])
def test_correlation_id_of_each_amqp_type_is_decoded(encoded: bytes, expected: str) -> None:
    assert content(properties(*(NULL,) * 5, encoded)).header("correlation_id") == expected


@pytest.mark.parametrize("message_id", [expected for _, expected in IDS if expected])
def test_message_and_correlation_ids_round_trip(message_id: str) -> None:
    sent = PlainContent(kind=MessageKind.TEXT, body="x", message_id=message_id, correlation_id=message_id)
    decoded = content(encode(sent, "q", PLAIN))
    assert decoded.message_id == decoded.header("correlation_id") == message_id or message_id.startswith("ID:AMQP_NO_PREFIX")


@pytest.mark.parametrize("encoded", [encoded for encoded, _ in IDS])
def test_received_id_is_reencoded_to_identical_bytes(encoded: bytes) -> None:
    """The id of a request must become the correlation id of its reply, byte for byte."""
    assert correlation_id(content(properties(encoded)).message_id) == encoded
    assert correlation_id(content(properties(*(NULL,) * 5, encoded)).header("correlation_id")) == encoded


@pytest.mark.parametrize(
    "suffix",
    [
        "UUID:",
        "UUID:x",
        f"UUID:{uuid.UUID(int=7).hex}",
        "ULONG:",
        "ULONG:-1",
        "ULONG:1_0",
        f"ULONG:{1 << 64}",
        "BINARY:0",
        "BINARY:0 1",
    ],
)
def test_typed_id_with_invalid_value_is_refused(suffix: str) -> None:
    sent = PlainContent(kind=MessageKind.TEXT, body="x", message_id="ID:1", correlation_id=f"ID:AMQP_{suffix}")
    with pytest.raises(MessageFormatError, match=f"'ID:AMQP_{suffix}': expected .* or ID:AMQP_STRING:"):
        encode(sent, "q", PLAIN)


def test_properties_of_each_amqp_type_are_decoded() -> None:
    sent = encode_map([
        text("byte"), b"\x51\x07", text("short"), b"\x61\x00\x07", text("int"), b"\x71\x00\x00\x00\x07", text("long"), b"\x55\x07",
        text("float"), b"\x72\x3f\x00\x00\x00", text("double"), encode_simple(0.5), text("bool"), b"\x41", text("text"), text("x"),
        text("null"), NULL, text("symbol"), symbol("s"), text("uuid"), b"\x98" + uuid.UUID(int=7).bytes, text("time"), timestamp(5),
        text("char"), b"\x73\x00\x00\x00a", text("bytes"), binary(b"\xff"),
    ])  # fmt: skip
    assert dict(content(described(0x74, sent)).properties()) == {
        "byte": 7, "short": 7, "int": 7, "long": 7, "float": 0.5, "double": 0.5, "bool": True, "text": "x", "null": None,
        "symbol": "s", "uuid": str(uuid.UUID(int=7)), "time": 5, "char": "a", "bytes": "ff",
    }  # fmt: skip


def test_name_that_a_java_client_escaped_is_restored() -> None:
    sent = PlainContent(kind=MessageKind.TEXT, body="tea", properties={"jmsclient_escaped_x_2d_request_2d_id": "17"})
    assert content(encode(sent, "q", PLAIN)).properties() == {"x-request-id": "17"}


@pytest.mark.parametrize("sent", [{}, {"other": "JMSXGroupID"}, {"JMSXGroupID": "7"}, {"jmsclient_escaped_x_2d_id": "7"}])
@pytest.mark.parametrize(("name", "sent_as"), [("JMSXGroupID", "JMSXGroupID"), ("x-id", "jmsclient_escaped_x_2d_id")])
def test_property_is_found_without_decoding_the_others(sent: dict[str, Any], name: str, sent_as: str) -> None:
    raw = encode(PlainContent(kind=MessageKind.TEXT, body="JMSXGroupID", message_id="ID:1", properties=sent), "q", PLAIN)
    assert content(raw).has_property(name) == (sent_as in sent)


def test_group_and_user_fields_map_to_jmsx_properties() -> None:
    fields = [text("ID:1"), binary(b"ada"), *(NULL,) * 8, text("g"), b"\x52\x03"]
    decoded = content(properties(*fields)).properties()
    assert repr(dict(decoded)) == repr({"JMSXUserID": "ada", "JMSXGroupID": "g", "JMSXGroupSeq": Int(3)})
    sent = PlainContent(
        kind=MessageKind.TEXT, body="x", message_id="ID:1", properties={"JMSXGroupID": "g", "JMSXGroupSeq": 3, "a": 1}
    )
    assert dict(content(encode(sent, "q", PLAIN)).properties()) == {"JMSXGroupID": "g", "JMSXGroupSeq": 3, "a": 1}


def test_destination_type_comes_from_annotation_or_prefix() -> None:
    fields = properties(text("ID:1"), NULL, text("to.here"), NULL, text("back"))
    assert content(fields).header("destination") == "queue:///to.here"
    assert content(fields, topic=True).header("destination") == "topic:///to.here"
    annotations = described(0x72, encode_map([symbol("x-opt-jms-dest"), b"\x51\x01", symbol("x-opt-jms-reply-to"), b"\x51\x02"]))
    assert content(annotations + fields).header("destination") == "topic:///to.here"
    assert content(annotations + fields).header("reply_to") == "queue:///back"
    naming = AddressFormat(queue_prefix="/queue/", topic_prefix="/topic/")
    prefixed = properties(text("ID:1"), NULL, text("/topic/to.here"), NULL, text("/queue/back"))
    assert content(prefixed, naming=naming).header("destination") == "topic:///to.here"
    assert content(prefixed, naming=naming).header("reply_to") == "queue:///back"


# -- encoding ----------------------------------------------------------------------------------------------------------

FULL = PlainContent(
    kind=MessageKind.TEXT,
    body="größe",
    message_id="ID:m-1",
    destination="topic:///prices",
    persistent=True,
    priority=7,
    timestamp=990.5,
    expiration=1050.5,
    delivery_time=992.0,
    correlation_id="c-1",
    reply_to="queue:///answers",
    type="t",
    properties={"n": 7, "x": 0.5, "yes": True, "s": "é", "none": None},
)


def test_encoded_message_matches_golden_bytes() -> None:
    raw = encode(FULL, "prices", PLAIN)
    assert raw.startswith(bytes.fromhex("005370c00903415007700000ea60"))
    assert bytes.fromhex("a3 12") + b"x-opt-jms-msg-type" + b"\x51\x05" in raw
    assert b"x-opt-jms-dest\x51\x01" in raw
    assert b"x-opt-jms-reply-to\x51\x00" in raw
    assert b"x-opt-delivery-delay" + long(1_500) in raw
    assert b"x-opt-delivery-time" not in raw  # an absolute time would depend on the client's clock, not the broker's
    assert timestamp(1_050_500) not in raw
    assert raw.endswith(b"\x00\x53\x77\xa1\x07gr\xc3\xb6\xc3\x9fe")
    assert text("n") + b"\x55\x07" + text("x") + b"\x82" + b"\x3f\xe0" + b"\x00" * 6 + text("yes") + b"\x41" in raw


def test_all_headers_round_trip() -> None:
    decoded = content(encode(FULL, "prices", PLAIN))
    for name in (
        "destination", "persistent", "priority", "timestamp", "expiration", "delivery_time", "correlation_id", "reply_to", "type",
    ):  # fmt: skip
        assert decoded.header(name) == getattr(FULL, name), name
    assert dict(decoded.properties()) == FULL.properties()
    assert (decoded.kind, decoded.body(), decoded.message_id) == (FULL.kind, FULL.body(), FULL.message_id)
    assert decoded.header("type") == "t"
    with pytest.raises(KeyError):
        decoded.header("nonsense")


def test_batch_encoding_equals_individual_encoding() -> None:
    """The encoder reuses the parts that a message shares with the previous message. It must not reuse parts that differ."""

    def build(**overrides: Any) -> PlainContent:
        defaults = {"kind": MessageKind.BYTES, "body": b"x", "message_id": "ID:1", "destination": "queue:///q", "timestamp": 1.0}
        return PlainContent(**{**defaults, **overrides})

    differences: list[dict[str, Any]] = [
        {}, {"message_id": "ID:2"}, {"message_id": None}, {"message_id": "ID:AMQP_ULONG:7"}, {"message_id": "ID:" + "n" * 240},
        {"kind": MessageKind.TEXT, "body": "größe"}, {"kind": MessageKind.MAP, "body": {"a": 1}}, {"body": b"y" * 300},
        {"body": b"z" * 2000}, {"body": b"z" * 5000}, {"body": b"z" * 5000, "properties": {"n": 1}},
        {"persistent": False}, {"priority": 9}, {"destination": "topic:///q"}, {"timestamp": None}, {"timestamp": 2.0},
        {"expiration": 61.0}, {"delivery_time": 5.0}, {"correlation_id": "c"}, {"reply_to": "queue:///back"}, {"type": "t"},
        {"properties": {"n": 1}}, {"properties": {"JMSXGroupID": "g", "JMSXGroupSeq": 2}}, {"properties": {"JMSXUserID": "u"}},
    ]  # fmt: skip
    equal_values = [
        1,
        True,
        1.0,
        Int(1),
        Short(1),
        Float(1.0),
        0,
        False,
        0.0,
        -0.0,
        None,
        "1",
    ]  # these values compare equal but have different encodings
    differences += [{"properties": {"n": value}} for value in equal_values]
    many = [build(**overrides) for difference in differences for overrides in (difference, difference, {})]
    encoded = [raw if isinstance(raw, bytes) else b"".join(raw) for raw in encode_all(many, "q", PLAIN)]
    assert encoded == [encode(content, "q", PLAIN) for content in many]
    assert encode_all([], "q", PLAIN) == []


def test_large_body_is_encoded_without_copying() -> None:
    """The body passes from the application to the engine without an intermediate copy."""
    body = b"z" * 10_000
    (encoded,) = encode_all([PlainContent(kind=MessageKind.BYTES, body=body, message_id="ID:1", destination="q")], "q", PLAIN)
    assert isinstance(encoded, tuple)
    assert encoded[1] is body


KINDS = [
    (MessageKind.TEXT, "text", b"\x00\x53\x77\xa1\x04text"),
    (MessageKind.TEXT, None, b"\x00\x53\x77\x40"),
    (MessageKind.BYTES, b"\x00\xff", b"\x00\x53\x75\xa0\x02\x00\xff"),
    (MessageKind.BYTES, None, b"\x00\x53\x75\xa0\x00"),
    (MessageKind.MAP, {"a": 1}, b"\x00\x53\x77\xc1\x06\x02\xa1\x01a\x55\x01"),
    (MessageKind.STREAM, [1, b"x", None], b"\x00\x53\x76\xc0\x07\x03\x55\x01\xa0\x01x\x40"),
    (MessageKind.OBJECT, b"\xac\xed", b"\x00\x53\x75\xa0\x02\xac\xed"),
    (MessageKind.MESSAGE, None, b"\x00\x53\x77\x40"),
]


@pytest.mark.parametrize(("kind", "body", "ends"), KINDS)
def test_each_message_kind_round_trips(kind: MessageKind, body: Any, ends: bytes) -> None:
    raw = encode(PlainContent(kind=kind, body=body, message_id="ID:1"), "q", PLAIN)
    assert raw.endswith(ends)
    decoded = content(raw)
    assert decoded.kind is kind
    assert decoded.body() == (b"" if kind is MessageKind.BYTES and body is None else body)


def test_ttl_over_49_days_is_sent_as_absolute_expiry() -> None:
    sent = PlainContent(kind=MessageKind.TEXT, body="x", message_id="ID:1", timestamp=0.0, expiration=1e7)
    decoded = content(encode(sent, "q", PLAIN))
    assert decoded.header("expiration") == 1e7
    assert decoded._header.ttl is None


@pytest.mark.parametrize("body", [{"a": 1 << 63}, ["\ud800"]])
def test_unencodable_body_raises_message_format_error(body: Any) -> None:
    kind = MessageKind.MAP if isinstance(body, dict) else MessageKind.STREAM
    with pytest.raises(MessageFormatError):
        encode(PlainContent(kind=kind, body=body, message_id="ID:1"), "q", PLAIN)


# -- headers and expiry -------------------------------------------------------------------------------------------------

COUNT_CASES = [
    (b"", Header()),
    (described(0x70, encode_list([])), Header()),
    (described(0x70, encode_list([b"\x41"])), Header(durable=True)),
    (described(0x70, encode_list([b"\x42", NULL, NULL, NULL, b"\x43"])), Header(delivery_count=0)),
    (described(0x70, encode_list([b"\x41", b"\x50\x0c", b"\x52\x05", b"\x41", b"\x52\x04"])), Header(True, 9, 5, True, 4)),
]


@pytest.mark.parametrize(("raw", "expected"), COUNT_CASES)
def test_header_is_decoded_the_same_with_and_without_cache(raw: bytes, expected: Header) -> None:
    headers = HeaderCache()
    for _ in range(2):  # a cache miss, then a hit
        sections = scan(raw + value(NULL))
        assert headers.header_at(raw + value(NULL), sections.header) == expected


@pytest.mark.rule("IF-19")
def test_decoding_does_not_depend_on_previous_message() -> None:
    """The cache skips a prefix shared with the previous message. Results and errors must be the same as without the cache."""
    durable, again = described(0x70, encode_list([b"\x41"])), described(0x70, encode_list([b"\x42", NULL, NULL, NULL, b"\x52\x02"]))
    annotations, other = (described(0x72, encode_map([symbol("x-opt-jms-msg-type"), bytes((0x51, kind))])) for kind in (3, 5))
    delivery, fields = described(0x71, encode_map([symbol("d"), b"\x41"])), properties(text("ID:1"))
    written_out = b"\x00\x80" + (0x73).to_bytes(8, "big") + encode_list([text("ID:1")])
    starts = [
        b"",
        durable,
        again,
        annotations,
        durable + annotations,
        durable + other,
        again + annotations,
        durable + delivery + annotations,
        durable + delivery,
    ]
    more = described(0x74, encode_map([text("n"), b"\x41"]))
    bodies = [data(b"x"), data(b"x" * 300), value(text("x")), value(text("x" * 300)), value(NULL), data(b"x") + data(b"y")]
    rests = [
        b"", fields, data(b"x"), value(NULL), more, more + fields, fields + fields, fields + annotations, written_out + data(b"x"),
        fields + b"\x00\x53\x75\xa0\x09x", fields + b"\x00\x53\x75\xb0\x00\x00\x00\x09x", b"\x00\x53\x73", b"\x00\x53",
        *(fields + body for body in bodies), *(fields + more + body for body in bodies), *(more + body for body in bodies),
        fields + more + data(b"x") + described(0x78, encode_map([])), fields + more + data(b"x") + b"\x00",
    ]  # fmt: skip
    messages = [start + rest for start in starts for rest in rests]
    headers = HeaderCache()
    good = 0
    for before in (
        durable + annotations + fields + data(b"x"),
        again + annotations + fields,
        durable + delivery + annotations + fields,
        data(b"x"),
    ):
        for raw in messages:
            headers.find(before)
            try:
                sections = scan(raw)
                expected = sections, HeaderCache().header_at(raw, sections.header)
            except MessageFormatError as error:
                with pytest.raises(MessageFormatError, match=re.escape(str(error))):
                    headers.find(raw)
            else:
                good += 1
                assert headers.find(raw) == expected
    assert good > len(messages)


@pytest.mark.rule("RA-11")
@given(
    absolute=st.one_of(st.none(), st.integers(1, 1 << 40)),
    created=st.one_of(st.none(), st.integers(0, 1 << 40)),
    group=st.booleans(),
    encoding=st.sampled_from(["", "gzip", "\x7f"]),
    message_id=st.text(st.characters(exclude_categories=["Cs"]), max_size=5),
    ttl=st.one_of(st.none(), st.integers(1, 1 << 31)),
)
def test_expiry_comes_from_ttl_or_absolute_time(
    absolute: int | None, created: int | None, group: bool, encoding: str, message_id: str, ttl: int | None
) -> None:
    fields = [
        text(message_id), NULL, text("q"), NULL, NULL, NULL, NULL, symbol(encoding) if encoding else NULL,
        NULL if absolute is None else timestamp(absolute), NULL if created is None else timestamp(created),
        *([text("g\u0083")] if group else []),
    ]  # fmt: skip
    while fields[-1] == NULL:
        fields.pop()
    header = b"" if ttl is None else described(0x70, encode_list([NULL, NULL, uint(ttl)]))
    raw = header + properties(*fields) + value(NULL)
    expected = 100.0 + ttl / 1000 if ttl is not None else None if absolute is None else absolute / 1000
    assert LayoutCache().find(raw).expires_at(100.0) == expected


# Columns: time to live, absolute expiry, creation time (in seconds), whether the broker counts down, expected expiration.
EXPIRATIONS = [
    (60, None, None, False, 1060.0),
    (60, 1030, 970, False, 1030.0),  # the message waited for 30 s
    (60, None, 970, False, 1030.0),
    (60, None, 970, True, 1060.0),  # the remaining time counts from arrival
    (60, 500, 440, False, 1060.0),  # the sender's clock is behind, so the times are ignored
    (60, None, 440, False, 1060.0),
    (60, 2000, 1940, False, 1060.0),  # the sender's clock is ahead
    (0, 0, 970, False, None),  # the values in Artemis's expiry queue
    (None, 1030, 970, False, 1030.0),
    (None, 500, None, False, 500.0),
    (None, None, 970, False, None),
]


@pytest.mark.rule("RA-11")
@pytest.mark.parametrize(("ttl", "absolute", "created", "counts_down", "shown"), EXPIRATIONS)
def test_expiration_header_tolerates_sender_clock_skew(
    ttl: int | None, absolute: int | None, created: int | None, counts_down: bool, shown: float | None
) -> None:
    header = described(0x70, encode_list([b"\x41", NULL, NULL if ttl is None else uint(ttl * 1000)]))
    times = [NULL if seconds is None else timestamp(seconds * 1000) for seconds in (absolute, created)]
    decoded = content(header + properties(text("ID:1"), *[NULL] * 7, *times) + value(NULL), counts_down=counts_down)
    assert decoded.header("expiration") == shown


def test_unreadable_message_id_is_none_and_raw_bytes_are_kept() -> None:
    """Every event about a message reads its id, so an exception here would stop the thread that emits the event (IF-19)."""
    raw = described(0x73, encode_list([b"\xa1\x7fID"])) + data(b"x")
    message = content(raw)
    assert message.message_id is None
    assert message.encoded() == raw
    with pytest.raises(MessageFormatError):
        message.header("correlation_id")
