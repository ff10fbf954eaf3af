"""`java_object` reads what Java wrote, or names the class that it cannot read."""

import logging
import random
import re
import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from jmsclient import ConfigurationError, Message, MessageFormatError, MessageKind, decoders
from jmsclient.decoders import JavaBean, java_object
from tests.support.java_objects import JAVA_OBJECTS

VALUES = {
    "order": {
        "orderNo": "A-17",
        "due": date(2030, 1, 31),
        "lines": [{"quantity": 2, "article": "tea"}],
        "note": None,
        "state": "OPEN",
        "total": Decimal("12345678901234567.10"),
    },
    "text": "Grüße \0 € 😀",
    "hangul": ["한😀\ud000\ud7ff", "한", 0xED959C, "한".encode()],
    "null": None,
    "boxes": [True, -1, "x", -2, -3, -(2**63), 1.5, 0.1],
    "numbers": [Decimal("-1234567890123456789012345678901234.50"), Decimal("0.00"), Decimal("1E+3"), -255],
    "uuid": UUID("f81d4fae-7dec-11d0-a765-00a0c91e6bf6"),
    "times": [datetime(1969, 12, 31, 23, 59, 59, 999000, UTC), datetime(2030, 1, 31, 12, 0, 0, 123456, UTC)],
    "zoned": [datetime(2020, 3, 1, tzinfo=ZoneInfo("Europe/Berlin"))] * 2,
    "arrays": [b"\xff\0", b"", [[1], []], ["a"]],
    "enums": ["CLOSED", ["OPEN", "CLOSED"], {"OPEN": 1}],
    "lists": [["a"]] * 18,
    "maps": [{"a": "b"}] * 11,
    "empty": [[], [], {}, [], {}],
}
ERRORS = {
    "shadow": "JavaObjects$Shadow has a field with the same name",
    "basket": "JavaObjects$Basket extends java.util.ArrayList",
    "swapped": "JavaObjects$Swapped writes its own format",
    "packed": "JavaObjects$Packed writes its own format",
    "external": "JavaObjects$External writes its own format",
    "period": "java.time.Period is not supported",
    "uri": "java.net.URI is not supported",
    "far": "java.time.LocalDate is not a date in the years 1 to 9999",
    "class": "java.lang.Class is not supported",
    "surrogate": "java.lang.String is damaged, or has half a surrogate pair",
    "exponent": "java.math.BigDecimal has more than 2,000 digits",
    "bean_key": "has a bean or a collection as a key",
    "equal_keys": "java.util.HashMap has keys that are equal in Python",
    "cycle": "JavaObjects$Node is part of a cycle",
    "deep": "more than 64 levels",
    "wide": "more than 100,000 values",
}


def read(data):
    return java_object(Message(data, kind=MessageKind.OBJECT))


@pytest.mark.parametrize("name", VALUES)
def test_object_becomes_plain_data(name):
    assert repr(read(JAVA_OBJECTS[name])) == repr(VALUES[name])  # the text also shows types and trailing zeros


@pytest.mark.parametrize("name", ERRORS)
def test_unreadable_object_is_refused_with_the_reason(name):
    with pytest.raises(MessageFormatError, match=re.escape(ERRORS[name])):
        read(JAVA_OBJECTS[name])


@pytest.mark.parametrize("name", ["shadow", "basket", "swapped", "packed", "external", "period", "uri", "far", "class"])
def test_error_says_how_to_skip_the_class(name):
    message = Message(JAVA_OBJECTS[name])
    with pytest.raises(MessageFormatError) as caught:
        java_object(message, skip=["other.*"])
    assert java_object(message, skip=re.findall(r"skip=\['(.+)']", str(caught.value))) is None


def test_values_behind_skipped_objects_are_read():
    assert java_object(Message(JAVA_OBJECTS["mixed"]), skip=["JavaObjects$*", "java.time.Period"]) == [*[None] * 5, "end"]


def test_unknown_zone_keeps_its_offset():
    assert list(map(str, read(JAVA_OBJECTS["zoned"].replace(b"Berlin", b"Gotham")))) == ["2020-03-01 00:00:00+01:00"] * 2


@pytest.mark.parametrize("name", ["order", "text", "arrays"])
def test_truncated_or_extended_stream_is_refused(name):
    data = JAVA_OBJECTS[name]
    for damaged in (*(data[:length] for length in range(len(data))), data + data[4:]):
        with pytest.raises(MessageFormatError):
            read(damaged)


def test_changed_byte_gives_plain_data_or_a_format_error():
    def is_plain(value):
        if type(value) in (dict, JavaBean, list):
            return all(map(is_plain, [*value, *value.values()] if isinstance(value, dict) else value))
        return isinstance(value, str | bytes | int | float | Decimal | UUID | date | None)

    generator = random.Random(1)
    for name in [*VALUES] * 40:
        data = bytearray(JAVA_OBJECTS[name])
        data[generator.randrange(len(data))] = generator.randrange(256)
        try:
            assert is_plain(read(data))
        except MessageFormatError:
            pass


@pytest.mark.slow
def test_large_input_is_refused_while_it_is_parsed():
    array = JAVA_OBJECTS["deep"].partition(b"\0\0\0\1")[0]
    for rest, problem in (
        (b"\x7f\xff\xff\xff" + b"p" * 700_000, "100,000 values"),
        (b"\0\0\0\1uq\0~\0\0" * 5000, "64 levels"),
        (bytes(4 << 20), "4 MiB"),
    ):
        with pytest.raises(MessageFormatError, match=problem):
            read(array + rest)


@pytest.mark.parametrize("body", ["text", b"bytes", None])
def test_other_bodies_are_refused(body):
    with pytest.raises(MessageFormatError, match="is not a serialized Java object"):
        java_object(Message(body))


def test_debug_log_shows_no_body(caplog):
    caplog.set_level(logging.DEBUG)
    assert read(JAVA_OBJECTS["text"]) not in caplog.text


def test_missing_extra_is_reported_at_import(monkeypatch):
    monkeypatch.delitem(sys.modules, "jmsclient.decoders.java_stream")
    monkeypatch.setitem(sys.modules, "javaobj.constants", None)
    with pytest.raises(ConfigurationError, match=r"jmsclient\[java-objects]"):
        _ = decoders.java_object
