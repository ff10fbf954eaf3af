"""Tests that `LayoutCache` reuses a layout only for messages with the same structure (IF-19, RA-11)."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from jmsclient.errors import MessageFormatError
from jmsclient_amqp.codec import layout_cache
from jmsclient_amqp.codec.header import HeaderCache, absolute_expiry
from jmsclient_amqp.codec.layout_cache import LayoutCache, MessageLayout
from jmsclient_amqp.codec.sections import scan
from jmsclient_amqp.primitives import NULL, binary, described, encode_list, encode_map, long, symbol, text, timestamp, uint
from tests.support.random_cases import tries

HEADERS = [
    b"",
    *(
        described(0x70, encode_list(fields))
        for fields in ([b"\x41"], [b"\x42"], [b"\x42", NULL, uint(7)], [b"\x42", NULL, uint(8)])
    ),
]
ANNOTATIONS = [b"", *(described(0x72, encode_map([symbol("x-opt-jms-msg-type"), bytes((0x51, kind))])) for kind in (3, 5))]
IDS = [NULL, text("ID:1"), text("ID:2"), text("ID:10"), binary(b"ID:1")]
TIMES = [NULL, timestamp(1), timestamp(0x83), timestamp(1 << 40)]
BODIES = [
    described(0x75, binary(b"x")), described(0x75, binary(b"y")), described(0x75, binary(b"x" * 300)), described(0x77, text("x")),
    described(0x77, NULL), described(0x77, long(7)), described(0x76, encode_list([long(7)])), described(0x75, binary(b"")) * 2,
    described(0x75, binary(b"xy")) + described(0x78, encode_map([])),
    described(0x75, binary(b"")) + described(0x78, encode_map([text(""), NULL])), b"",
]  # fmt: skip


def message(
    header: bytes, annotations: bytes, identity: bytes, times: tuple[bytes, bytes], group: bool, more: int, body: bytes
) -> bytes:
    fields = [identity, NULL, text("q"), NULL, NULL, NULL, NULL, NULL, *times, *([text("g")] if group else [])]
    while fields and fields[-1] == NULL:
        fields.pop()
    application = described(0x74, encode_map([text("n"), text("x" * more)])) if more else b""
    return header + annotations + described(0x73, encode_list(fields)) + application + body


MESSAGES = st.builds(
    message, st.sampled_from(HEADERS), st.sampled_from(ANNOTATIONS), st.sampled_from(IDS), st.tuples(*[st.sampled_from(TIMES)] * 2),
    st.booleans(), st.integers(0, 3), st.sampled_from(BODIES),
)  # fmt: skip


def uncached_layout(raw: bytes) -> Any:
    """Return the layout without using the cache, or None if `raw` is not a message.

    Return the error if the properties are malformed, because the cache may raise it either now or when they are read.
    """
    try:
        sections = scan(raw)
        header = HeaderCache().header_at(raw, sections.header)
    except MessageFormatError:
        return None
    try:
        return MessageLayout(sections, header, None if header.ttl else absolute_expiry(raw, sections))
    except MessageFormatError as error:
        return error


PLAIN = message(HEADERS[2], ANNOTATIONS[1], IDS[1], (NULL, TIMES[1]), False, 2, BODIES[0])


@settings(deadline=None, max_examples=tries(400))
@given(st.lists(MESSAGES, min_size=1, max_size=6), st.lists(st.tuples(st.integers(0, 1 << 10), st.integers(0, 255)), max_size=4))
@example([PLAIN, message(HEADERS[2], ANNOTATIONS[1], IDS[2], (NULL, TIMES[3]), False, 2, BODIES[1])], [])
def test_cached_layout_equals_freshly_scanned_layout(messages: list[bytes], changes: list[tuple[int, int]]) -> None:
    changed = []
    for index, value in changes:
        mutated = bytearray(messages[index % len(messages)])
        mutated[index % len(mutated)] = value
        changed.append(bytes(mutated))
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(layout_cache, "_LEARN_INTERVAL", 0)
        cache = LayoutCache()
        for raw in (*messages, *changed, *messages):
            expected = uncached_layout(raw)
            if isinstance(expected, MessageLayout):
                assert cache.find(raw) == expected
            elif expected is None:
                with pytest.raises(MessageFormatError):
                    cache.find(raw)


def test_messages_with_same_structure_share_a_cached_layout() -> None:
    cache = LayoutCache()
    layout = cache.find(PLAIN)
    other = message(HEADERS[2], ANNOTATIONS[1], IDS[2], (NULL, TIMES[3]), False, 2, BODIES[1])
    assert len(other) == len(PLAIN)
    assert cache.find(other) is layout


@pytest.mark.parametrize(
    "raw",
    [
        pytest.param(BODIES[0], id="no properties"),
        pytest.param(message(b"", b"", IDS[4], (NULL, NULL), False, 0, BODIES[0]), id="binary id"),
        pytest.param(message(b"", b"", IDS[1], (TIMES[3], NULL), False, 0, BODIES[0]), id="absolute expiry"),
        pytest.param(message(b"", b"", IDS[1], (NULL, NULL), False, 300, BODIES[0]), id="long properties"),
        pytest.param(PLAIN.replace(b"\xa1\x04ID:1", b"\xa1\xffID:1"), id="id beyond its section"),
        pytest.param(PLAIN.replace(b"\x00\x53\x75", b"\x00\x80" + (0x75).to_bytes(8)), id="long descriptor"),
    ],
)
def test_layout_of_uncommon_form_is_not_cached(raw: bytes) -> None:
    cache = LayoutCache()
    assert cache.find(raw) is not cache.find(raw)
