"""Tests that the I/O loop reads all available bytes, up to a limit, before it handles events (IF-19)."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import pytest

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient_amqp.connection.io_loop import MAX_READ_BYTES, IoLoop
from jmsclient_amqp.engine.errors import Condition, EngineError
from jmsclient_amqp.links.batch import SendBatch
from tests.support.waiting import TIMEOUT

BUFFER_SIZE = 1 << 14


class Engine:
    """A fake engine that counts its input and fails on a zero byte."""

    has_events = False

    def __init__(self) -> None:
        self.incoming = bytearray(BUFFER_SIZE)
        self.fed = 0

    def feed(self, count: int) -> None:
        if 0 in self.incoming[:count]:
            raise EngineError(Condition("amqp:framing-error", "a zero"))
        self.fed += count

    def tick(self, now: float) -> None:
        return None

    def pending(self) -> None:
        return None


class Owner:
    """Records the engine's byte count at each `on_event` call, and the error that ended the loop."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.byte_counts: list[int] = []
        self.error: Exception | None = None
        self.finished = threading.Event()

    def on_event(self) -> None:
        self.byte_counts.append(self._engine.fed)

    def on_loop_ended(self, error: Exception) -> None:
        self.error = error
        self.finished.set()


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    client_socket, peer_socket = socket.socketpair()
    for sock in (client_socket, peer_socket):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * MAX_READ_BYTES)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * MAX_READ_BYTES)
    yield client_socket, peer_socket
    client_socket.close()
    peer_socket.close()


def run(client_socket: socket.socket) -> Owner:
    """Run an I/O loop on the socket until it ends, and return its owner."""
    engine: Any = Engine()
    owner = Owner(engine)
    loop = IoLoop(client_socket, engine, SYSTEM_CLOCK, owner, "loop-under-test")
    loop.start()
    assert owner.finished.wait(TIMEOUT)
    loop.join()
    return owner


def test_available_bytes_are_read_before_events_are_handled(pair: tuple[socket.socket, socket.socket]) -> None:
    client_socket, peer_socket = pair
    peer_socket.sendall(b"x" * (3 * BUFFER_SIZE + 5))
    peer_socket.close()
    owner = run(client_socket)
    assert owner.byte_counts[0] == 3 * BUFFER_SIZE + 5
    assert "without an AMQP close frame" in str(owner.error)


def test_events_are_handled_while_peer_sends_continuously(pair: tuple[socket.socket, socket.socket]) -> None:
    client_socket, peer_socket = pair
    whole = 3 * MAX_READ_BYTES
    sending = threading.Thread(target=lambda: (peer_socket.sendall(b"x" * whole), peer_socket.close()))
    sending.start()
    owner = run(client_socket)
    sending.join()
    assert owner.byte_counts[-1] == whole
    counts = [0, *owner.byte_counts]
    assert all(after - before < MAX_READ_BYTES + BUFFER_SIZE for before, after in pairwise(counts))


def test_data_before_framing_error_is_handled_and_error_is_reported(pair: tuple[socket.socket, socket.socket]) -> None:
    client_socket, peer_socket = pair
    peer_socket.sendall(b"x" * BUFFER_SIZE + b"\0")
    owner = run(client_socket)
    assert owner.byte_counts == [BUFFER_SIZE]
    assert "a zero" in str(owner.error)


@pytest.mark.parametrize(
    "waiting", [SignalSafeFuture(SYSTEM_CLOCK), SendBatch(["1"], [b"x"], SYSTEM_CLOCK)], ids=["an answer", "a send"]
)
def test_request_posted_during_loop_shutdown_fails_immediately(pair: tuple[socket.socket, socket.socket], waiting: Any) -> None:
    """The request is posted after the loop's last iteration and before `on_loop_ended`. It must not wait for its timeout."""
    engine = Engine()
    owner = Owner(engine)
    loop = IoLoop(pair[0], engine, SYSTEM_CLOCK, owner, "test")  # type: ignore[arg-type]
    ended = owner.on_loop_ended

    def post_during_shutdown(error: Exception) -> None:
        loop.post(lambda *_: pytest.fail("the thread has ended"), waiting)
        ended(error)

    owner.on_loop_ended = post_during_shutdown  # type: ignore[method-assign]
    loop.start()
    pair[1].close()
    assert owner.finished.wait(TIMEOUT)
    loop.join()
    if isinstance(waiting, SendBatch):
        assert waiting.wakeup.wait(0)
        assert waiting.finished
        assert waiting.error is loop.error
    else:
        with pytest.raises(EngineError):
            waiting.wait(None, "nothing")
