"""Tests a connection between two engines: protocol header, open, frame size limits, heartbeats and close."""

from __future__ import annotations

import pytest

from jmsclient_amqp.engine.connection import READ_BUFFER_SIZE, Engine
from jmsclient_amqp.engine.errors import Condition, EngineError
from jmsclient_amqp.engine.events import EventType
from jmsclient_amqp.engine.frames import HEADER, MIN_MAX_FRAME_SIZE, SASL_HEADER, frame
from jmsclient_amqp.engine.performatives import Attach, Begin, Close, Detach, Open, Target, Transfer, encode_composite
from jmsclient_amqp.engine.states import FRESH
from tests.support.amqp.engine_pair import Pair, bodies, frames, raw, take_output


def test_open_frames_exchange_properties_and_capabilities() -> None:
    pair = Pair(
        client={"desired": ("SHARED-SUBS",), "properties": {"product": "ours"}},
        server={"offered": ("SHARED-SUBS", "LINK_PAIR_V1_0"), "max_frame": 9000},
    )
    assert pair.server.remote is not None
    assert pair.server.remote.container_id == "client"
    assert pair.server.remote.hostname == "localhost"
    assert pair.server.remote.properties == {"product": "ours"}
    assert pair.client.offered == {"SHARED-SUBS", "LINK_PAIR_V1_0"}
    assert pair.client.remote_max_frame == 9000


def test_frames_are_limited_to_512_bytes_before_peer_opens() -> None:
    """Every frame except open waits until the peer has announced its maximum frame size (AMQP 1.0 section 2.4.1)."""
    engine = Engine(container="client", properties={"padding": "x" * 600})
    engine.open()
    engine.session()
    first = take_output(engine)
    assert len(first) <= MIN_MAX_FRAME_SIZE + len(HEADER)
    assert [type(performative) for _, performative, _ in frames(first)] == [Open]
    engine.receive(HEADER + raw(Open("server")))
    assert [type(performative) for _, performative, _ in frames(take_output(engine))] == [Begin]


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (SASL_HEADER, "asks for SASL"),
        (b"AMQP\x02\x01\x00\x00", "asks for TLS"),
        (b"AMQP\x00\x00\x09\x01", "begins with"),
        (b"HTTP/1.1", "begins with b'HTTP/1.1'"),
        (b"H", "begins with b'H'"),
    ],
)
def test_wrong_protocol_header_is_named_in_the_error(data: bytes, reason: str) -> None:
    engine = Engine(container="client")
    engine.open()
    with pytest.raises(EngineError, match=reason):
        engine.receive(data)


def test_server_sends_protocol_header_before_opening() -> None:
    engine = Engine(container="server", is_server=True)
    engine.receive(HEADER)
    assert take_output(engine) == HEADER


def test_heartbeats_are_sent_and_idle_timeout_is_enforced() -> None:
    """Each side announces half of its idle timeout, and gets a frame within half of that value (AMQP 1.0 section 2.4.5)."""
    pair = Pair(client={"idle_timeout": 10.0}, server={"idle_timeout": 4.0})
    assert pair.server.remote is not None
    assert pair.server.remote.idle_time_out == 5000
    assert pair.client.tick(100.0) == 101.0
    assert take_output(pair.client) == b""
    assert pair.client.tick(101.0) == 102.0
    beat = take_output(pair.client)
    assert len(beat) == 8
    assert pair.server.tick(100.0) == 102.5
    with pytest.raises(EngineError, match="local-idle-timeout expired"):
        pair.server.tick(104.0)
    assert isinstance(pair.last(Open), Open)


def test_heartbeat_resets_idle_timer_without_events() -> None:
    pair = Pair(client={"idle_timeout": 10.0})
    pair.client.tick(0.0)
    pair.server.send_heartbeat()
    assert pair.run() == []
    pair.client.tick(9.0)
    assert pair.client.tick(18.0) == 19.0


def test_frame_above_max_frame_size_ends_connection() -> None:
    max_frame = READ_BUFFER_SIZE * 2
    pair = Pair(client={"max_frame": max_frame})
    link, other = pair.receiver(credit=2)
    other.send([b"x" * (max_frame - 100)])
    pair.run()
    assert [len(body) for body in bodies(link)] == [max_frame - 100]
    with pytest.raises(EngineError, match="framing-error"):
        pair.client.receive((max_frame + 1).to_bytes(4, "big") + b"\x02\x00\x00\x00")
    assert len(pair.client.incoming) > 0, "no memory is set aside for what will not be taken"


def test_large_message_is_split_to_peer_max_frame_size() -> None:
    pair = Pair(server={"max_frame": 600})
    link, other = pair.sender(credit=9)
    link.send([b"a" * 5000, (b"b" * 5, b"b" * 5000), b"c"])
    data = take_output(pair.client)
    assert max(len(payload) for _, _, payload in frames(data)) < 600
    pair.server.receive(data)
    assert bodies(other) == [b"a" * 5000, b"b" * 5005, b"c"]


def test_close_is_answered_and_is_the_last_frame() -> None:
    pair = Pair()
    session, _ = pair.session()
    session.flow()
    pair.client.close(Condition("amqp:connection:forced", "enough"))
    session.flow()
    pair.run()
    assert isinstance(pair.to_server[-1][1], Close)
    assert pair.server.condition == Condition("amqp:connection:forced", "enough")
    assert pair.client.fully_closed
    assert pair.server.fully_closed


def test_simultaneous_close_closes_both_sides() -> None:
    pair = Pair()
    pair.client.close()
    pair.server.close()
    assert [event.type for event in pair.run()] == [EventType.CLOSED]
    assert pair.client.fully_closed
    assert pair.server.fully_closed


def test_close_without_open_keeps_error_condition() -> None:
    engine = Engine(container="client")
    engine.open()
    engine.receive(HEADER + raw(Close(Condition("amqp:not-found", "no such host"))))
    assert engine.remote_closed
    assert engine.condition == Condition("amqp:not-found", "no such host")


def test_channels_respect_channel_max_and_are_not_reused_immediately() -> None:
    pair = Pair(server={"channel_max": 2})
    assert pair.client.max_sessions == 3
    first, _ = pair.session()
    first.end()
    pair.run()
    sessions = [pair.session()[0] for _ in range(3)]
    assert [session.channel for session in sessions] == [1, 2, 0]
    assert pair.client.session_count == 3
    with pytest.raises(EngineError, match="the peer allows 3 sessions"):
        pair.client.session()
    sessions[1].end()
    pair.run()
    assert pair.session()[0].channel == 2


def test_client_rejects_sessions_and_links_initiated_by_peer() -> None:
    """A client never answers such requests, so a hostile peer could otherwise fill its memory with sessions and links."""
    pair = Pair()
    session, other = pair.session()
    other.receiver("uninvited", None, None)
    pair.run()
    assert session.failed
    pair.server.session()
    with pytest.raises(EngineError, match="only the client may begin sessions"):
        pair.run()
    assert pair.client.local_state is not FRESH


@pytest.mark.parametrize(
    ("client", "server", "address", "fits"),
    [
        (9000, 1000, "n" * 900, True),
        (9000, 1000, "n" * 1000, False),
        (1000, 9000, "n" * 997, True),
        (1000, 9000, "n" * 998, False),
        (1000, 9000, "\u20ac" * 400, False),
    ],
    ids=["within the peer's", "beyond the peer's", "within ours", "beyond ours", "multi-byte"],
)
def test_link_attaches_only_if_its_names_fit_in_both_frame_sizes(client, server, address, fits):
    pair = Pair(client={"max_frame": client}, server={"max_frame": server})
    session, _ = pair.session()
    link = session.sender("out", None, Target(address))
    events = pair.run()
    assert any(isinstance(performative, Attach) for _, performative, _ in pair.to_server) == fits
    if not fits:
        assert (events, link.condition.name) == ([(EventType.CLOSED, link)], "amqp:frame-size-too-small")
    assert pair.sender(session, "next")[0].remote_open


def test_refusal_that_quotes_a_long_name_may_exceed_max_frame_size():
    pair = Pair(client={"max_frame": 1000})
    link, other = pair.sender()
    pair.client.receive(raw(Detach(other.handle, True, Condition("amqp:not-found", "n" * 2000))))
    assert link.condition.name == "amqp:not-found"


def test_transfer_may_not_exceed_max_frame_size():
    pair = Pair(client={"max_frame": 1000})
    _, other = pair.receiver(credit=1)
    with pytest.raises(EngineError, match="framing-error"):
        pair.client.receive(frame(0, encode_composite(Transfer(other.handle, 0, b"tag", 0)) + bytes(1000)))
