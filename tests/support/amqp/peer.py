"""A scripted AMQP 1.0 broker that records the frames it receives and lets a test control the frames it sends.

The peer listens on a loopback port, supports SASL and uses one thread per connection. By default it answers open, begin, attach,
detach, end and close, grants credit to senders, accepts transfers, completes drains and acts as a transaction coordinator. A test
overrides a response through `Peer.on`, or sends its own frames.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from jmsclient_amqp.primitives import NULL, Described, binary, described, encode_list, encode_map, read, symbol, symbols, text, uint
from tests.support.waiting import wait_until

OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH, END, CLOSE = range(0x10, 0x19)
SASL = b"AMQP\x03\x01\x00\x00"
AMQP = b"AMQP\x00\x01\x00\x00"
TRUE, FALSE = b"\x41", b"\x42"
ACCEPTED = b"\x00\x53\x24\x45"


@dataclass
class Frame:
    """A frame that the peer received."""

    channel: int
    code: int
    fields: list[Any]
    payload: bytes = b""

    def __getitem__(self, number: int) -> Any:
        return self.fields[number] if number < len(self.fields) else None


def encoded(value: Any) -> bytes:
    """Encode a decoded value again, so that the peer can echo it."""
    if value is None:
        return NULL
    if isinstance(value, bool):
        return TRUE if value else FALSE
    if isinstance(value, Described):
        descriptor = value.descriptor
        name = symbol(descriptor) if isinstance(descriptor, str) else b"\x80" + int(descriptor).to_bytes(8, "big")
        return b"\x00" + name + encoded(value.value)
    if isinstance(value, bytes):
        return binary(value)
    if type(value).__name__ == "Symbol":
        return symbol(value)
    if isinstance(value, str):
        return text(value)
    if isinstance(value, int):
        return uint(value)
    if isinstance(value, list):
        return (
            symbols(value)
            if value and all(type(item).__name__ == "Symbol" for item in value)
            else encode_list(list(map(encoded, value)))
        )
    return encode_map([encoded(part) for pair in value.items() for part in pair])


def ubyte(value: int) -> bytes:
    return bytes((0x50, value))


def ushort(value: int) -> bytes:
    return b"\x60" + value.to_bytes(2, "big")


@dataclass
class Link:
    """The peer's state of a link."""

    channel: int
    handle: int
    name: str
    is_receiver: bool
    """Whether the client is the receiver."""
    limit: int = 0
    """The total number of messages that the client's credit allows."""
    sent: int = 0
    settled: bool = False

    @property
    def credit(self) -> int:
        """The remaining credit. It is computed on each access, because one thread may update `limit` while another sends."""
        return self.limit - self.sent


@dataclass
class Conversation:
    """One client connection. `frames` lists the received frames in order, and `links` is keyed by (channel, handle)."""

    peer: Peer
    socket: socket.socket
    frames: list[Frame] = field(default_factory=list)
    links: dict[tuple[int, int], Link] = field(default_factory=dict)
    delivered: int = 0
    ended: bool = False
    ended_channels: set[int] = field(default_factory=set)
    """The channels whose session the peer has ended."""

    def send(self, channel: int, code: int, *fields: bytes, payload: bytes = b"") -> None:
        body = described(code, encode_list(list(fields))) + payload
        with contextlib.suppress(OSError):
            self.socket.sendall(struct.pack(">IBBH", len(body) + 8, 2, 0, channel) + body)

    def transfer(self, link: Link, message: bytes, *, more: bool = False, first: bool = True, aborted: bool = False) -> None:
        """Send one transfer frame, which starts a new delivery if `first` is true and otherwise continues the last delivery."""
        if first:
            self.delivered += 1
            link.sent += 1
        number = self.delivered - 1
        self.send(
            link.channel, TRANSFER, uint(link.handle), uint(number) if first else NULL,
            binary(struct.pack(">I", number)) if first else NULL, uint(0) if first else NULL,
            TRUE if link.settled else FALSE, TRUE if more else FALSE, NULL, NULL, NULL, TRUE if aborted else FALSE,
            payload=message,
        )  # fmt: skip

    def detach(self, link: Link, error: bytes) -> None:
        """Close a link from the peer's side with this error."""
        self.links.pop((link.channel, link.handle), None)
        self.send(link.channel, DETACH, uint(link.handle), TRUE, error)

    def end(self, channel: int, error: bytes) -> None:
        """End a session, with all its links."""
        self.ended_channels.add(channel)
        self.links = {key: link for key, link in self.links.items() if link.channel != channel}
        self.send(channel, END, error)

    def frames_of(self, code: int) -> list[Frame]:
        return [frame for frame in self.frames if frame.code == code]

    def wait_for(self, condition: Callable[[], Any], description: str) -> Any:
        return wait_until(condition, 30, message=lambda: f"{description}; received {[hex(frame.code) for frame in self.frames]}")

    def receiving_link(self) -> Link:
        """Wait until the client has a receiving link with credit, and return that link."""
        credited_link: Link = self.wait_for(
            lambda: next((link for link in self.links.values() if link.is_receiver and link.credit > 0), None), "no credit came"
        )
        return credited_link


class Peer:
    """The scripted broker, used as a context manager.

    `on` maps a performative code to a function that replaces the default response. `offers` lists the capabilities in the open
    frame.
    """

    def __init__(self, *, mechanisms: tuple[str, ...] = ("PLAIN", "ANONYMOUS"), idle_timeout: int | None = None) -> None:
        self.on: dict[int, Callable[[Conversation, Frame], object]] = {}
        self.mechanisms = mechanisms
        self.idle_timeout = idle_timeout
        self.product = "scripted-peer"
        self.version = "1.0"
        self.offers: tuple[str, ...] = ()
        self.credit = 100
        self.max_frame = 65536
        self.channel_max = 255
        self.parameters = ""
        self.handle_max = 255
        self.credentials: list[tuple[str, bytes]] = []
        self.sasl_code = 0
        self.header = AMQP
        """The protocol header that the peer sends after SASL."""
        self.conversations: list[Conversation] = []
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._server.getsockname()[1]
        self._threads: list[threading.Thread] = []
        self._accepting = threading.Thread(target=self._accept, name="peer-accept", daemon=True)

    @property
    def url(self) -> str:
        return f"amqp://127.0.0.1:{self.port}{self.parameters}"

    @property
    def last(self) -> Conversation:
        return self.conversations[-1]

    def __enter__(self) -> Peer:
        self._accepting.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.close()
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), timeout=1):
            pass  # wakes a blocked accept
        for conversation in self.conversations:
            with contextlib.suppress(OSError):
                conversation.socket.shutdown(socket.SHUT_RDWR)
            conversation.socket.close()
        for thread in (self._accepting, *self._threads):
            thread.join(5)

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._server.accept()
            except OSError:
                return
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # or a second frame waits 40 ms for an ACK
            thread = threading.Thread(target=self._serve, args=(connection,), name="peer", daemon=True)
            self._threads.append(thread)
            thread.start()

    # -- one connection ---------------------------------------------------------------------------------------------

    def _serve(self, connection: socket.socket) -> None:
        conversation = Conversation(self, connection)
        try:
            self._log_in(connection)
            self.conversations.append(conversation)
            while True:
                frame = self._frame(connection)
                if frame is not None:
                    conversation.frames.append(frame)
                    self.on.get(frame.code, answer)(conversation, frame)
                    if frame.code == CLOSE:
                        return
        except (OSError, EOFError):
            pass
        finally:
            conversation.ended = True
            connection.close()

    def _log_in(self, connection: socket.socket) -> None:
        if _exactly(connection, 8) != SASL:
            raise EOFError
        mechanisms = described(0x40, encode_list([symbols(self.mechanisms)]))
        connection.sendall(SASL + struct.pack(">IBBH", len(mechanisms) + 8, 2, 1, 0) + mechanisms)
        frame = self._frame(connection)
        assert frame is not None
        self.credentials.append((str(frame[0]), frame[1]))
        outcome = described(0x44, encode_list([ubyte(self.sasl_code)]))
        connection.sendall(struct.pack(">IBBH", len(outcome) + 8, 2, 1, 0) + outcome)
        assert _exactly(connection, 8) == AMQP
        connection.sendall(self.header)

    def _frame(self, connection: socket.socket) -> Frame | None:
        """Read the next frame. Return None for a heartbeat."""
        size, offset, _, channel = struct.unpack(">IBBH", _exactly(connection, 8))
        data = _exactly(connection, size - 8)[offset * 4 - 8 :]
        if not data:
            return None
        value, end = read(data)
        return Frame(channel, int(value.descriptor), value.value, data[end:])


def _exactly(connection: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        received = connection.recv(count - len(data))
        if not received:
            raise EOFError
        data += received
    return data


def answer(conversation: Conversation, frame: Frame) -> None:
    """Send the default response to a frame."""
    peer, channel = conversation.peer, frame.channel
    match frame.code:
        case 0x10:
            properties = encode_map([symbol("product"), text(peer.product), symbol("version"), text(peer.version)])
            idle = NULL if peer.idle_timeout is None else uint(peer.idle_timeout)
            offers = symbols(peer.offers) if peer.offers else NULL
            limits = (uint(peer.max_frame), ushort(peer.channel_max), idle)
            conversation.send(0, OPEN, text("peer"), NULL, *limits, NULL, NULL, offers, NULL, properties)
        case 0x11:
            conversation.ended_channels.discard(channel)
            conversation.send(channel, BEGIN, ushort(channel), uint(0), uint(2048), uint(2048), uint(peer.handle_max))
        case 0x12:
            attach(conversation, frame)
        case 0x13:
            flow(conversation, frame)
        case 0x14:
            accept(conversation, frame)
        case 0x16:
            if conversation.links.pop((channel, frame[0]), None) is not None:  # otherwise the frame answers the peer's own detach
                conversation.send(channel, DETACH, uint(frame[0]), TRUE if frame[1] else FALSE)
        case 0x17:
            if channel not in conversation.ended_channels:
                conversation.send(channel, END)
        case 0x18:
            conversation.send(0, CLOSE)


def attach(conversation: Conversation, frame: Frame, **changes: bytes) -> Link:
    """Answer an attach. The keywords `source` and `target` replace the termini that the client requested."""
    channel, handle, receives = frame.channel, frame[1], bool(frame[2])
    link = Link(channel, handle, str(frame[0]), receives, settled=frame[3] == 1)
    conversation.links[channel, handle] = link
    conversation.send(
        channel, ATTACH, text(frame[0]), uint(handle), FALSE if receives else TRUE, ubyte(frame[3] or 0), ubyte(0),
        changes.get("source", encoded(frame[5])), changes.get("target", encoded(frame[6])),
        NULL, NULL, uint(0),
    )  # fmt: skip
    if not receives and conversation.peer.credit:
        grant(conversation, link, conversation.peer.credit)
    return link


def grant(conversation: Conversation, link: Link, credit: int) -> None:
    conversation.send(
        link.channel, FLOW, uint(0), uint(2048), uint(0), uint(2048), uint(link.handle), uint(link.sent), uint(credit)
    )


def record_credit(conversation: Conversation, frame: Frame) -> Link | None:
    """Record the credit of a flow frame without responding, and return its link. The frame may also request a drain."""
    link = conversation.links.get((frame.channel, frame[4])) if frame[4] is not None else None
    if link is None or not link.is_receiver:
        return None
    link.limit = (frame[5] or 0) + (frame[6] or 0)
    return link


def flow(conversation: Conversation, frame: Frame) -> None:
    """Record the credit of a flow frame, and complete a drain immediately, as for an empty queue."""
    link = record_credit(conversation, frame)
    if link is not None and frame[8]:
        link.sent = link.limit
        conversation.send(
            link.channel, FLOW, uint(0), uint(2048), uint(conversation.delivered), uint(2048), uint(link.handle),
            uint(link.sent), uint(0), uint(0), TRUE,
        )  # fmt: skip


def accept(conversation: Conversation, frame: Frame) -> None:
    """Accept a transfer. Answer a request to declare a transaction with a new transaction id."""
    state = ACCEPTED
    if frame.payload.startswith(b"\x00\x53\x77\x00\x53\x31"):
        state = described(0x33, encode_list([binary(b"tx-%d" % len(conversation.frames))]))
    if frame[1] is not None:
        conversation.send(frame.channel, DISPOSITION, TRUE, uint(frame[1]), uint(frame[1]), TRUE, state)
