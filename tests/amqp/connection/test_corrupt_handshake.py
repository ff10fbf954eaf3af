"""Tests connecting to peers that send a corrupt, truncated or oversized handshake.

The error must come within the timeout and name the peer, the cause and a fix. No thread may remain, and no password may appear in a
message or log record.
"""

from __future__ import annotations

import logging
import random
import socket
import struct
import traceback
from collections.abc import Callable
from urllib.parse import quote

import pytest

import jmsclient
from jmsclient.errors import ConfigurationError, ConnectionLostError, JmsClientError, RequestTimeoutError
from jmsclient.events import subscribe
from jmsclient.transport.registry import parse_url
from jmsclient_amqp.primitives import NULL, described, encode_list, encode_map, symbol, symbols, text, uint
from tests.support.amqp.connection_errors import QUOTED, SECRET, refused, responds_with, server
from tests.support.amqp.peer import Peer
from tests.support.seeds import seeds


def frame(kind: int, body: bytes) -> bytes:
    return struct.pack(">IBBH", len(body) + 8, 2, kind, 0) + body


OPEN = encode_list(
    [text("peer"), NULL, uint(65536), b"\x60\x00\xff", NULL, NULL, NULL, NULL, NULL, encode_map([symbol("product"), text("x")])]
)
PARTS = [
    b"AMQP\x03\x01\x00\x00",
    frame(1, described(0x40, encode_list([symbols(["PLAIN", "ANONYMOUS"])]))),
    frame(1, described(0x44, encode_list([b"\x50\x00"]))),
    b"AMQP\x00\x01\x00\x00",
    frame(0, described(0x10, OPEN)),
]
HANDSHAKE = b"".join(PARTS)
"""The broker's side of the handshake. Nothing follows the open frame, so no mutation of these bytes can lead to success."""


def cut(rng: random.Random) -> bytes:
    return HANDSHAKE[: rng.randrange(len(HANDSHAKE))]


def flipped(rng: random.Random) -> bytes:
    data = bytearray(HANDSHAKE)
    for _ in range(rng.choice([1, 1, 2, 5])):
        data[rng.randrange(len(data))] = rng.randrange(256)
    return bytes(data)


def stuffed(rng: random.Random) -> bytes:
    offset = rng.randrange(len(HANDSHAKE))
    return HANDSHAKE[:offset] + rng.randbytes(rng.choice([1, 7, 100, 70_000])) + HANDSHAKE[offset:]


def oversized(rng: random.Random) -> bytes:
    """Return a handshake with a frame whose declared size exceeds the maximum."""
    number = rng.choice([1, 2, 4])
    part = struct.pack(">I", rng.choice([0x7FFFFFFF, 0xFFFFFFFF, 1 << 24, 70_000])) + PARTS[number][4:]
    return b"".join(PARTS[:number]) + part + b"\x00" * rng.choice([0, 100_000])


def undersized(rng: random.Random) -> bytes:
    """Return a handshake with a frame whose declared size is smaller than the frame header."""
    number = rng.choice([1, 2, 4])
    return b"".join(PARTS[:number]) + struct.pack(">I", rng.randrange(8)) + PARTS[number][4:]


def confused(rng: random.Random) -> bytes:
    parts = PARTS[:]
    rng.shuffle(parts)
    return b"".join(parts)


@pytest.fixture(autouse=True)
def _no_secret_in_any_record(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)


@pytest.mark.parametrize("seed", seeds(25))
@pytest.mark.parametrize("how", [cut, flipped, stuffed, oversized, undersized, confused])
@pytest.mark.slow
def test_corrupt_handshake_raises_within_timeout(
    how: Callable[[random.Random], bytes], seed: int, caplog: pytest.LogCaptureFixture
) -> None:
    rng = random.Random(f"{how.__name__}{seed}")
    stays = seed % 5 == 0
    with server(responds_with(how(rng), keep_open=stays)) as port:
        error = refused(f"amqp://us%3Aer:{QUOTED}@127.0.0.1:{port}", 0.4 if stays else 2.0)
    assert isinstance(error, ConfigurationError | ConnectionLostError | RequestTimeoutError)
    assert f"127.0.0.1:{port}" in str(error), error
    assert "internal-error" not in str(error), error
    assert not [record for record in caplog.records if SECRET in record.getMessage() or QUOTED in record.getMessage()]


def send_in_two_parts(data: bytes, at: int) -> Callable[[socket.socket], None]:
    """Return a server function that sends `data` in two parts, split at offset `at`."""

    def serve(connection: socket.socket) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sendall(data[:at])
        connection.recv(65536)
        connection.sendall(data[at:])
        while connection.recv(65536):
            pass

    return serve


@pytest.mark.parametrize("at", range(1, len(PARTS[0]) + len(PARTS[1]), 3))
@pytest.mark.slow
def test_fragmented_handshake_is_parsed(at: int) -> None:
    """The handshake is parsed at any split. The connection fails only because the peer sends nothing after its open frame."""
    with server(send_in_two_parts(HANDSHAKE, at)) as port:
        error = refused(f"amqp://user:{QUOTED}@127.0.0.1:{port}", 0.4)
    assert isinstance(error, RequestTimeoutError), error
    assert "opening the connection" in str(error), error


FIXES: dict[str, tuple[bytes, type[JmsClientError], str]] = {
    "it logs in and never opens": (b"".join(PARTS[:3]), RequestTimeoutError, "may be overloaded"),
    "it opens and then is silent": (HANDSHAKE, RequestTimeoutError, "may be overloaded"),
    "it hangs up after the log in": (b"".join(PARTS[:3]), ConnectionLostError, "check the broker's log"),
    "it hangs up after the open": (HANDSHAKE, ConnectionLostError, "check the broker's log"),
}


@pytest.mark.parametrize(("data", "kind", "fix"), FIXES.values(), ids=FIXES)
def test_handshake_error_suggests_a_fix(data: bytes, kind: type[JmsClientError], fix: str) -> None:
    with server(responds_with(data, keep_open=kind is RequestTimeoutError)) as port:
        error = refused(f"amqp://user:{QUOTED}@127.0.0.1:{port}", 0.4 if kind is RequestTimeoutError else 2.0)
    assert isinstance(error, kind)
    assert fix in str(error), error


# -- passwords ----------------------------------------------------------------------------------------------------

PASSWORD = "p@s:s/w#r%d+ x%41"
ENCODED = quote(PASSWORD, safe="")
USER = "us:er"


def record_text(record: logging.LogRecord) -> str:
    return f"{record.getMessage()} {record.__dict__!r}"


def assert_password_hidden(texts: list[str]) -> None:
    for shown in texts:
        assert PASSWORD not in shown
        assert ENCODED not in shown


def failing_authority(kind: str, peer: Peer) -> str:
    """Return a host and port at which connecting fails in the way that `kind` names."""
    if kind == "refused":
        with socket.create_server(("127.0.0.1", 0)) as listener:
            return f"127.0.0.1:{listener.getsockname()[1]}"
    if kind == "wrong password":
        peer.sasl_code = 1
    if kind == "unknown host":
        return "no-such-host.invalid:5672"
    return "[::1]:1" if kind == "IPv6" else f"127.0.0.1:{peer.port}"


@pytest.mark.parametrize("kind", ["refused", "wrong password", "unknown host", "IPv6"])
@pytest.mark.parametrize("listed_", [False, True], ids=["one place", "a list"])
def test_errors_events_and_logs_hide_url_password(kind: str, listed_: bool, peer: Peer, caplog: pytest.LogCaptureFixture) -> None:
    authority = failing_authority(kind, peer)
    url = f"amqp://{quote(USER, safe='')}:{ENCODED}@{authority}?sasl=PLAIN"
    events: list[str] = []
    unsubscribe = subscribe(lambda event: events.append(repr(event)))
    with pytest.raises(JmsClientError) as caught:
        jmsclient.connect(f"failover:({url},{url})" if listed_ else url, request_timeout=2.0)
    unsubscribe()
    assert_password_hidden(traceback.format_exception(caught.value))
    assert_password_hidden([repr(caught.value), str(caught.value), *events, *map(record_text, caplog.records)])
    assert authority.rpartition(":")[0].strip("[]") in str(caught.value)
    if kind == "wrong password":
        assert repr(USER) in str(caught.value)
        assert {credentials for _, credentials in peer.credentials} == {f"\0{USER}\0{PASSWORD}".encode()}, "decoded once"


def test_repr_and_str_hide_url_password(peer: Peer, caplog: pytest.LogCaptureFixture) -> None:
    url = f"amqp://{quote(USER, safe='')}:{ENCODED}@127.0.0.1:{peer.port}?sasl=PLAIN"
    with jmsclient.connect(url) as connection:
        session = connection.create_session()
        objects = [
            connection, connection.metadata, connection.capabilities, session,
            session.create_consumer("q"), session.create_producer("q"),
            connection._core.transport, connection._core.transport.present, connection._core.transport.present.context.settings,  # type: ignore[attr-defined]
            jmsclient.Worker(url), parse_url(url),
        ]  # fmt: skip
        assert_password_hidden([shown for value in objects for shown in (repr(value), str(value))])
    assert_password_hidden([record_text(record) for record in caplog.records])


@pytest.mark.parametrize("raw", ["p@s:s/w#r", "a#b", "a/b"])
def test_unescaped_password_is_refused_without_being_shown(raw: str) -> None:
    with pytest.raises(ConfigurationError, match="percent") as caught:
        jmsclient.connect(f"amqp://user:{raw}@127.0.0.1:1")
    assert raw not in "".join(traceback.format_exception(caught.value))
