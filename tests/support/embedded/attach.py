"""Helpers for testing a store's socket. The test process holds the store open, and clients attach to it through the socket."""

from __future__ import annotations

import itertools
import secrets
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from jmsclient import events
from jmsclient.destination import Queue
from jmsclient.transport.contract import Arrival, ReceiverSpec
from jmsclient.transport.registry import parse_url
from jmsclient_embedded.attach.connector import attach
from jmsclient_embedded.attach.frames import Frame, FrameReader, encode
from jmsclient_embedded.attach.handshake import greeting
from jmsclient_embedded.attach.remote import RemoteSession, RemoteTransport
from jmsclient_embedded.attach.remote_receiver import RemoteReceiver
from tests.support.embedded.client import Client, Listener, RecordingSink, content
from tests.support.embedded.invariants import check
from tests.support.embedded.shutdown import close_broker
from tests.support.waiting import TIMEOUT

_numbers = itertools.count(1)


class AttachedClient:
    """A connection through the store's socket, with one session and shortcuts for sending and receiving."""

    def __init__(self, store: Path, parameters: str = "", *, client_id: str | None = None, transacted: bool = False) -> None:
        self.listener = Listener()
        self.transport: RemoteTransport = attach(store, parse_url(f"embedded:{parameters}", client_id=client_id), self.listener)
        self.session: RemoteSession = self.transport.open_session(transacted=transacted, deadline=None)

    def send(self, *bodies: str, queue: str = "q", **headers: Any) -> list[str]:
        sender = self.session.open_sender(Queue(queue), None)
        messages = [content(body, message_id=f"ID:attached-{next(_numbers)}-{body}"[:60], **headers) for body in bodies]
        return [message.message_id for message in sender.send(messages, room_deadline=None, confirm_timeout=TIMEOUT)]

    def receiver(
        self, queue: str = "q", *, demand: int = 0, on_batch: Callable[[list[Arrival]], None] | None = None, **spec: Any
    ) -> tuple[RemoteReceiver, RecordingSink]:
        sink = RecordingSink(on_batch)
        receiver = self.session.open_receiver(ReceiverSpec(destination=Queue(queue), **spec), sink, None)
        if demand:
            receiver.request(demand)
        return receiver, sink

    def take(self, count: int, queue: str = "q") -> tuple[RemoteReceiver, list[Arrival]]:
        receiver, sink = self.receiver(queue, demand=count)
        return receiver, list(sink.wait(count))

    def disconnect(self) -> None:
        """Drop the connection without a clean close."""
        self.transport.connection.wire.abort()


@contextmanager
def open_store(store: Path) -> Iterator[Client]:
    """Open the store in this process and yield a client. On exit, check the broker's invariants and close it."""
    client = Client(f"embedded:{fresh_name()}?store={store}")
    yield client
    if not client.broker.ended:
        check(client.broker)
        close_broker(client.broker)


def close_client(client: Client) -> None:
    """Close the holder's connection, which also closes the store."""
    client.session.close(None)
    client.transport.close(None)


class RawClient:
    """A plain socket connected to the store's holder, for sending arbitrary frames and bytes."""

    def __init__(self, store: Path, *, greet: bool = True) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.socket.settimeout(TIMEOUT)
        self.socket.connect(str(store.with_name(store.name + ".sock")))
        self._reader = FrameReader()
        if greet:
            self.send_frame(greeting({}, None))
            assert "hello" in self.read_frame().header

    def send_frame(self, header: dict[str, Any], *pieces: bytes) -> None:
        self.socket.sendall(encode(header, pieces))

    def read_frame(self) -> Frame:
        """Return the next frame. Raise EOFError if the peer has closed the socket."""
        while True:
            data = self.socket.recv(65536)
            if not data:
                raise EOFError
            frame = next(self._reader.feed(data), None)
            if frame is not None:
                return frame

    def closed_by_peer(self) -> bool:
        """Read until the peer closes the socket, then return True."""
        try:
            while self.socket.recv(65536):
                pass
        except ConnectionResetError:
            pass
        return True

    def close(self) -> None:
        self.socket.close()

    def __enter__(self) -> RawClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class EventRecorder:
    """A context manager that records the events emitted inside its block."""

    def __init__(self) -> None:
        self.events: list[events.Event] = []

    def __enter__(self) -> EventRecorder:
        self._end = events.subscribe(self.events.append)
        return self

    def __exit__(self, *_: object) -> None:
        self._end()

    def named(self, name: str) -> list[events.Event]:
        return [event for event in self.events if event.name == name]


def threads_named(*parts: str) -> list[str]:
    return [thread.name for thread in threading.enumerate() if all(part in thread.name for part in parts)]


def fresh_name() -> str:
    return f"socket-{secrets.token_hex(6)}"
