"""Tests that invalid input on a store's socket closes only that connection and logs one line."""

from __future__ import annotations

import contextlib
import json
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from jmsclient.message.envelope import encode as encode_message
from jmsclient.transport.contract import ACCEPT
from jmsclient_embedded.attach import server, server_connection
from jmsclient_embedded.attach.frames import FRAME_LIMIT, HELLO_LIMIT, encode
from jmsclient_embedded.attach.requests import REQUEST_NAMES
from tests.support.embedded.attach import AttachedClient, EventRecorder, RawClient, fresh_name, open_store, threads_named
from tests.support.embedded.client import Client, Connect, content, in_thread
from tests.support.embedded.invariants import check
from tests.support.random_cases import tries
from tests.support.waiting import wait_until

FUZZ = settings(
    max_examples=tries(120), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)


@pytest.fixture
def store(tmp_path: Path) -> Path:
    return tmp_path / "shop.db"


@pytest.fixture
def holder(store: Path) -> Iterator[Client]:
    with open_store(store) as client:
        yield client


def assert_broker_works(holder: Client, store: Path) -> None:
    """Assert that the broker's invariants hold and that a new client can send and receive."""
    check(holder.broker)
    attached = AttachedClient(store)
    (sent,) = attached.send("a", queue="sound")
    receiver, arrivals = attached.take(1, "sound")
    assert arrivals[0].content.message_id == sent
    receiver.settle(arrivals, ACCEPT)
    attached.transport.close(None)


@FUZZ
@given(data=st.binary(min_size=1, max_size=300), greet=st.booleans())
def test_random_bytes_close_connection_without_corrupting_broker(holder: Client, store: Path, data: bytes, greet: bool) -> None:
    with RawClient(store, greet=greet) as raw, contextlib.suppress(OSError):
        raw.socket.sendall(data)
        raw.socket.shutdown(1)
        assert raw.closed_by_peer()
    check(holder.broker)


@pytest.mark.parametrize("greet", [True, False])
@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"GET / HTTP/1.1\r\n\r\n" * 4, id="another protocol"),
        pytest.param(struct.pack(">II", FRAME_LIMIT + 1, 2) + b"{}", id="an oversized frame"),
        pytest.param(struct.pack(">II", 6, 2) + b"[]", id="no object"),
        pytest.param(encode({"tell": "no such thing", "with": {}}), id="unknown"),
        pytest.param(encode({"tell": "settle", "with": {"nonsense": 1}}), id="wrong words"),
        pytest.param(encode({}), id="nothing"),
        pytest.param(struct.pack(">II", 60_004, 60_000) + b"[" * 60_000, id="nested too deeply"),
    ],
)
@pytest.mark.slow_except(4)
def test_invalid_frame_logs_once_and_closes_only_its_connection(holder: Client, store: Path, data: bytes, greet: bool) -> None:
    other = AttachedClient(store)
    with EventRecorder() as recorder, RawClient(store, greet=greet) as raw:
        raw.socket.sendall(data)
        assert raw.closed_by_peer()
        wait_until(lambda: recorder.named("client_not_understood"))
    assert len(recorder.events) == 1
    assert len(recorder.events[0].text) < 500
    other.send("the others go on")
    assert_broker_works(holder, store)


def test_oversized_handshake_closes_connection(holder: Client, store: Path) -> None:
    with RawClient(store, greet=False) as raw:
        raw.socket.sendall(struct.pack(">II", HELLO_LIMIT + 1, 2))
        assert raw.closed_by_peer()


def test_truncated_frame_requeues_messages_held_by_client(holder: Client, store: Path) -> None:
    holder.send("a")
    with RawClient(store) as raw:
        request(raw, "open_session", session=1, transacted=False)
        opened = request(raw, "open_receiver", session=1, receiver=2, spec=spec_of("q"))
        assert "value" in opened
        raw.send_frame({"tell": "request", "with": {"receiver": 2, "count": 1}})
        assert raw.read_frame().header["push"] == "delivered"
        assert holder.states() == [("receive", 0)]
        raw.socket.sendall(encode({"tell": "request", "with": {"receiver": 2, "count": 1}})[:-3])
    wait_until(lambda: holder.states() == [("visible", 0)])
    assert_broker_works(holder, store)


@pytest.mark.parametrize("left", [10**4000, "soon", [], {}])
def test_invalid_timeout_value_fails_the_request(holder: Client, store: Path, left: object) -> None:
    with RawClient(store) as raw:
        raw.send_frame({"ask": "open_session", "id": 1, "left": left, "with": {"session": 1, "transacted": False}})
        assert "error" in raw.read_frame().header
    assert_broker_works(holder, store)


@pytest.mark.parametrize("count", [10**30, 10**4000, -(10**30)])
def test_extreme_demand_values_are_handled(holder: Client, store: Path, count: int) -> None:
    holder.send("a", "b")
    with RawClient(store) as raw:
        request(raw, "open_session", session=1, transacted=False)
        request(raw, "open_receiver", session=1, receiver=2, spec=spec_of("q"))
        raw.send_frame({"tell": "request", "with": {"receiver": 2, "count": count}})
        if count > 0:
            assert len(raw.read_frame().header["messages"]) == 2
    wait_until(lambda: holder.states() == [("visible", 0)] * 2)
    assert_broker_works(holder, store)


@pytest.mark.parametrize(
    "header",
    [
        {"delivery_time": [1]},
        {"delivery_time": 10**400},
        {"expiration": float("nan")},
        {"expiration": "soon"},
        {"timestamp": True},
        {"priority": 10},
        {"priority": "high"},
        {"type": 3},
        {"properties": {"n": [1]}},
        {"properties": {"n": 1 << 64}},
    ],
    ids=str,
)
@pytest.mark.slow_except(2)
def test_message_with_invalid_header_is_rejected(holder: Client, store: Path, header: dict[str, Any]) -> None:
    """The broker orders all messages by time and priority, so an invalid value would stop the broker and its store."""
    with RawClient(store) as raw:
        request(raw, "open_session", session=1, transacted=False)
        request(raw, "open_sender", session=1, sender=2, destination={"destination": "queue:///q"})
        response = request(raw, "send", encode_message(content("a", **header)), sender=2, room=1.0, confirm=5.0)
        assert response["error"][0] == "MessageFormatError"
    assert_broker_works(holder, store)


def request(raw: RawClient, name: str, *pieces: bytes, **arguments: Any) -> dict[str, Any]:
    raw.send_frame({"ask": name, "id": 1, "left": 5.0, "with": arguments}, *pieces)
    return raw.read_frame().header


def spec_of(queue: str) -> dict[str, Any]:
    return {"record": ["ReceiverSpec", {"destination": {"destination": f"queue:///{queue}"}}]}


NUMBERS = st.integers(-1, 3) | st.none() | st.floats() | st.text(max_size=2)
ARGUMENT_NAMES = st.sampled_from(
    ["session", "receiver", "sender", "count", "tags", "outcome", "seen", "spec", "destination", "method", "name"]
)
VALUES = st.one_of(
    NUMBERS,
    st.lists(NUMBERS, max_size=3),
    st.just(spec_of("q")),
    st.just({"destination": "queue:///q"}),
    st.just({"record": ["Outcome", {"verb": {"choice": ["Verb", "accept"]}}]}),
    st.just({"map": []}),
)
ARGUMENTS = st.dictionaries(
    ARGUMENT_NAMES | st.sampled_from(["transacted", "room", "confirm", "kind", "positional", "named"]), VALUES, max_size=5
)
FRAMES = st.one_of(
    st.builds(
        lambda name, left, arguments: {"ask": name, "id": 7, "left": left, "with": arguments},
        st.sampled_from(sorted(REQUEST_NAMES)) | st.text(max_size=4),
        st.just(0.05) | NUMBERS,
        ARGUMENTS,
    ),
    st.builds(
        lambda name, arguments: {"tell": name, "with": arguments},
        st.sampled_from(["request", "settle", "seen"]) | st.text(max_size=4),
        ARGUMENTS,
    ),
)
SETUP_FRAMES = [
    {"ask": "open_session", "id": 1, "left": 5, "with": {"session": 1, "transacted": False}},
    {"ask": "open_receiver", "id": 2, "left": 5, "with": {"session": 1, "receiver": 2, "spec": spec_of("q")}},
    {"ask": "open_sender", "id": 3, "left": 5, "with": {"session": 1, "sender": 3, "destination": {"destination": "queue:///q"}}},
    {"tell": "request", "with": {"receiver": 2, "count": 2}},
]
PIECE = encode_message(content("piece", message_id="ID:piece"))


@FUZZ
@given(frames=st.lists(st.tuples(FRAMES, st.sampled_from([(), (PIECE,), (PIECE[:9],)])), max_size=6), opened=st.booleans())
@pytest.mark.slow
def test_well_formed_invalid_requests_leave_broker_consistent(holder: Client, store: Path, frames: list[Any], opened: bool) -> None:
    """Every request gets a response or closes the connection, and the client owns no messages afterwards."""
    with RawClient(store) as raw, contextlib.suppress(OSError):
        for header in SETUP_FRAMES if opened else ():
            raw.send_frame(header)
        for header, pieces in frames:
            raw.send_frame(header, *pieces)
        raw.socket.shutdown(1)
        assert raw.closed_by_peer()
    wait_until(lambda: not holder.broker.dispatcher.owners)
    check(holder.broker)


def test_client_is_served_after_invalid_connections(holder: Client, store: Path) -> None:
    for data in (b"\x00" * 100, b"\xff" * 100, json.dumps({"hello": {}}).encode()):
        with RawClient(store, greet=False) as raw:
            raw.socket.sendall(data)
    assert_broker_works(holder, store)


def test_invalid_requests_receive_error_responses(holder: Client, store: Path) -> None:
    with RawClient(store) as raw:
        for name in sorted(REQUEST_NAMES):
            answer = request(raw, name)
            assert answer["answer"] == 1
            assert answer["error"][0] in ("JmsClientError", "TypeError")
        assert request(raw, "_session", number=1)["error"][0] == "UnsupportedFeatureError"
        assert request(raw, "do", frame=1)["error"][0] == "UnsupportedFeatureError"
        assert (
            request(raw, "administration", method="__init__", positional=[], named={"map": []})["error"][0]
            == "UnsupportedFeatureError"
        )
    assert_broker_works(holder, store)


def test_client_with_too_many_pending_requests_is_disconnected(
    holder: Client, store: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_connection, "MAX_PENDING_REQUESTS", 20)
    holder.admin.create_queue("q", messages_maximum=1)
    holder.send("full")
    with RawClient(store) as raw, EventRecorder() as recorder:
        request(raw, "open_session", session=1, transacted=False)
        request(raw, "open_sender", session=1, sender=3, destination={"destination": "queue:///q"})
        with contextlib.suppress(OSError):
            for number in range(30):
                arguments = {"sender": 3, "room": None, "confirm": None}
                raw.send_frame({"ask": "send", "id": number, "left": None, "with": arguments}, PIECE)
        assert raw.closed_by_peer()
        wait_until(lambda: recorder.named("client_not_understood"))
    wait_until(lambda: holder.admin.statistics("q").blocked_senders == 0)
    wait_until(lambda: not threads_named("-call-"))


def test_stalled_client_does_not_block_other_clients(holder: Client, store: Path) -> None:
    other = AttachedClient(store)
    other.send(*["x" * 100_000 for _ in range(100)])
    with RawClient(store) as raw:
        request(raw, "open_session", session=1, transacted=False)
        request(raw, "open_receiver", session=1, receiver=2, spec=spec_of("q"))
        raw.send_frame({"tell": "request", "with": {"receiver": 2, "count": 100}})
        wait_until(lambda: holder.states() == [("receive", 0)] * 100)
        other.send("a", queue="other")
        assert other.take(1, "other")[1][0].content.body() == "a"
    wait_until(lambda: holder.states() == [("visible", 0)] * 100)


def test_holder_close_is_not_blocked_by_stalled_client(connect: Connect, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "DISMISS_TIMEOUT", 0.05)
    holder = connect(f"embedded:{fresh_name()}?store={store}")
    holder.send(*["x" * 100_000 for _ in range(50)])
    with RawClient(store) as raw:
        request(raw, "open_session", session=1, transacted=False)
        request(raw, "open_receiver", session=1, receiver=2, spec=spec_of("q"))
        raw.send_frame({"tell": "request", "with": {"receiver": 2, "count": 50}})
        wait_until(lambda: holder.states() == [("receive", 0)] * 50)
        in_thread(lambda: holder.transport.close(None))
        assert holder.broker.ended
    again = connect(f"embedded:{fresh_name()}?store={store}")
    assert again.states() == [("visible", 0)] * 50
