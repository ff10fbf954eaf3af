"""Tests the frame and value encoding of the attach protocol: round trips, and `ProtocolError` for all malformed input."""

from __future__ import annotations

import contextlib
import json
import math
import struct
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from jmsclient import errors
from jmsclient.destination import Queue, Topic
from jmsclient.errors import CloseTimeout, ConfigurationError, JmsClientError, MessageFormatError, SendError, TransientError
from jmsclient.options import DefaultReadAhead
from jmsclient.transport.administration import DestinationStatistics, ManagementResult, MessageInfo, PendingByKind
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import ACCEPT, Outcome, ReceiverSpec, Verb
from jmsclient_embedded.attach import frames
from jmsclient_embedded.attach.frames import FrameReader, ProtocolError, encode
from jmsclient_embedded.attach.values import error_from_json, error_to_json, from_json, plain_content, to_json
from tests.support.embedded.client import content

HEADERS = st.dictionaries(
    st.text(max_size=5).filter(lambda name: name != "pieces"), st.none() | st.integers() | st.text(max_size=9), max_size=4
)
PIECES = st.lists(st.binary(max_size=40), max_size=4)


@given(st.lists(st.tuples(HEADERS, PIECES), max_size=5), st.lists(st.integers(1, 50), min_size=1, max_size=20))
def test_frames_decode_unchanged_for_any_stream_split(sent: list[Any], cuts: list[int]) -> None:
    stream = b"".join(encode(header, pieces) for header, pieces in sent)
    reader, decoded, offset = FrameReader(), [], 0
    for cut in cuts * (len(stream) // sum(cuts) + 1):
        decoded += list(reader.feed(stream[offset : offset + cut]))
        offset += cut
    decoded += list(reader.feed(stream[offset:]))
    assert [({**frame.header, "pieces": None}, frame.pieces) for frame in decoded] == [
        ({**header, "pieces": None}, pieces) for header, pieces in sent
    ]
    assert not reader.incomplete


@given(st.binary(max_size=200))
def test_garbage_raises_only_protocol_error(data: bytes) -> None:
    try:
        decoded = list(FrameReader(1000).feed(data))
    except ProtocolError:
        return
    assert all(isinstance(frame.header, dict) for frame in decoded)


@given(st.binary(max_size=80), st.integers(0, 90))
def test_wrong_header_length_raises_only_protocol_error(header: bytes, claimed: int) -> None:
    frame = struct.pack(">II", 4 + len(header), claimed) + header
    try:
        (decoded,) = FrameReader().feed(frame)
    except ProtocolError:
        return
    assert isinstance(decoded.header, dict)


def test_partial_frame_is_reported_incomplete() -> None:
    reader = FrameReader()
    assert list(reader.feed(encode({"a": 1})[:-1])) == []
    assert reader.incomplete


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(struct.pack(">II", 1 << 30, 2) + b"{}", id="too long"),
        pytest.param(struct.pack(">II", 6, 3) + b"{}", id="header longer than the frame"),
        pytest.param(struct.pack(">II", 6, 2) + b"[]", id="no object"),
        pytest.param(struct.pack(">II", 6, 2) + b"\xff\xff", id="no text"),
        pytest.param(struct.pack(">II", 0, 0), id="shorter than its lengths"),
        pytest.param(encode({"pieces": [1]}), id="pieces that are not there"),
        pytest.param(encode({"pieces": [-1, 1]}), id="a piece of less than nothing"),
        pytest.param(encode({"pieces": "1"}), id="pieces that are none"),
        pytest.param(encode({"pieces": [True]}, ()), id="a length that is none"),
    ],
)
def test_malformed_frame_raises_protocol_error(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        list(FrameReader().feed(data + b"x" * 64))


def test_deeply_nested_header_is_rejected() -> None:
    text = b"[" * 100_000
    with pytest.raises(ProtocolError):
        list(FrameReader().feed(struct.pack(">II", 4 + len(text), len(text)) + text))


def test_declared_frame_length_is_not_preallocated() -> None:
    reader = FrameReader()
    assert list(reader.feed(struct.pack(">II", frames.FRAME_LIMIT, 2) + b"{}")) == []
    assert reader._data.__alloc__() < 1000


def test_encode_rejects_frame_over_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frames, "FRAME_LIMIT", 100)
    with pytest.raises(MessageFormatError, match="limit of 100"):
        encode({}, [b"x" * 100])


# -- values ----------------------------------------------------------------------------------------------------------------

VALUES = [
    None,
    True,
    7,
    0.5,
    math.inf,
    "größe \ud800",
    [1, [None]],
    (1, ("a",)),
    {"a": 1, 2: (3,)},
    Queue("a b", read_ahead_allowed="yes"),
    Topic("prices"),
    DefaultReadAhead.DISABLED,
    ACCEPT,
    Outcome(verb=Verb.DEAD_LETTER, delay=1.5, reason="why", properties={"n": 5, "ok": True}),
    ReceiverSpec(destination=Topic("t"), kind="shared_durable", name="s", selector="n > 1", no_local=True),
    Capabilities(transactions=True, drain="yes", hold_limit=3.0),
    DestinationStatistics(messages_current=3, pending_by_kind=PendingByKind(unborn=2), production_paused=True),
    [
        MessageInfo(
            message_id=None,
            destination="queue:///q",
            state="visible",
            owner=None,
            age=0.5,
            delivery_count=0,
            priority=4,
            persistent=True,
            size=9,
        )
    ],
    ManagementResult(done=("a", None), refused=(("b", "receive"),)),
]


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_values_survive_json_round_trip(value: object) -> None:
    assert from_json(json.loads(json.dumps(to_json(value)))) == value


def test_unserializable_value_error_names_its_type() -> None:
    with pytest.raises(ConfigurationError, match="type set"):
        to_json({1, 2})


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["record", "choice", "tuple", "map", "destination", "error", "__class__"]) | st.text(max_size=4),
            inner | st.tuples(st.sampled_from(["Outcome", "ReceiverSpec", "Verb", "os"]), inner).map(list),
            max_size=2,
        )
    ),
    max_leaves=12,
)


@example({"choice": []})
@example({"record": ["Outcome", []]})
@example({"tuple": 1})
@example(["SendError", [1, 2, 3, 4, 5, 6]])
@given(JSON)
@pytest.mark.slow
def test_arbitrary_json_decodes_or_raises_protocol_error(data: Any) -> None:
    for read in (from_json, error_from_json):
        with contextlib.suppress(ProtocolError):
            read(data)


@pytest.mark.parametrize(
    "error",
    [
        SendError("no", confirmed=["a"], in_doubt=["b"], unsent=["c"]),
        CloseTimeout("late", left=3, listener_running=True),
        TransientError("later", retry_after=2.0),
        TypeError("no such argument"),
        *[
            error_class("why")
            for error_class in vars(errors).values()
            if isinstance(error_class, type) and issubclass(error_class, JmsClientError)
        ],
    ],
    ids=lambda error: type(error).__name__,
)
def test_errors_survive_json_round_trip(error: Exception) -> None:
    restored = error_from_json(json.loads(json.dumps(error_to_json(error))))
    assert type(restored) is type(error)
    assert str(restored) == str(error)
    assert {name: getattr(restored, name) for name in vars(error)} == vars(error)


def test_unknown_error_class_is_named_in_message() -> None:
    restored = error_from_json(error_to_json(ZeroDivisionError("division by zero")))
    assert type(restored) is JmsClientError
    assert str(restored) == "ZeroDivisionError: division by zero"


def test_plain_content_preserves_headers_body_and_properties() -> None:
    sent = content("tea", properties={"n": 5}, priority=7, expiration=5.0, delivery_time=3.0, correlation_id="c", persistent=False)
    restored = plain_content(sent)
    names = ("message_id", "priority", "expiration", "delivery_time", "correlation_id", "persistent", "reply_to", "type", "size")
    assert {name: getattr(restored, name) for name in names} == {name: getattr(sent, name) for name in names}
    assert (restored.body(), dict(restored.properties()), restored.kind) == ("tea", {"n": 5}, sent.kind)
