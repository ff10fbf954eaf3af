"""Connects a client engine and a server engine in memory."""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Any

from jmsclient_amqp.engine.connection import Engine
from jmsclient_amqp.engine.delivery_states import ACCEPT, DeliveryState
from jmsclient_amqp.engine.events import EngineEvent, EventType
from jmsclient_amqp.engine.frames import HEADER, frame
from jmsclient_amqp.engine.performatives import Performative, Source, Target, decode_performative, encode_composite
from jmsclient_amqp.engine.receiving import ReceivingLink
from jmsclient_amqp.engine.sending import SendingLink
from jmsclient_amqp.engine.session import Session

_head = Struct(">IBBH")


def said(engine: Engine) -> bytes:
    """Return and consume all the bytes that the engine has to send."""
    data = b""
    while (pending := engine.pending()) is not None:
        data += bytes(pending)
        engine.sent(len(pending))
    return data


def frames(data: bytes) -> Iterator[tuple[int, Performative | None, bytes]]:
    """Yield the channel, performative and payload of each frame. The performative of a heartbeat is None."""
    at = len(HEADER) if data.startswith(HEADER) else 0
    while at < len(data):
        size, offset, _, channel = _head.unpack_from(data, at)
        body = data[at + offset * 4 : at + size]
        if body:
            performative, payload = decode_performative(memoryview(body))
            yield channel, performative, body[payload:]
        else:
            yield channel, None, b""
        at += size


class Pair:
    """Two engines with an open connection. `to_server` and `to_client` record the frames in each direction."""

    def __init__(self, *, client: dict[str, Any] | None = None, server: dict[str, Any] | None = None) -> None:
        self.client = Engine(**({"container": "client", "hostname": "localhost"} | (client or {})))
        self.server = Engine(**({"container": "server", "is_server": True} | (server or {})))
        self.to_server: list[tuple[int, Performative | None, bytes]] = []
        self.to_client: list[tuple[int, Performative | None, bytes]] = []
        self.client.open()
        self.server.open()
        self.run()

    def run(self) -> list[EngineEvent]:
        """Exchange bytes until both engines are idle, and return the client's events. The server's events stay queued."""
        while True:
            there, back = said(self.client), said(self.server)
            if not there and not back:
                return self.client.events()
            self.to_server += frames(there)
            self.to_client += frames(back)
            self.server.receive(there)
            self.client.receive(back)

    def served(self, what: EventType) -> Any:
        """Return the only server endpoint that has an event of this type."""
        (found,) = [event.endpoint for event in self.server.events() if event.type is what]
        return found

    def session(self) -> tuple[Session, Session]:
        """Begin a session from the client, and return its client and server ends."""
        self.server.events()
        ours = self.client.session()
        self.run()
        theirs: Session = self.served(EventType.OPENED)
        theirs.begin()
        self.run()
        return ours, theirs

    def receiver(self, session: Session | None = None, name: str = "in", *, credit: int = 0) -> tuple[ReceivingLink, SendingLink]:
        """Attach a link on which the client receives, and return its client and server ends."""
        link = (session or self.session()[0]).receiver(name, Source("queue"), Target(name))
        return link, self._answered(link, credit)

    def sender(self, session: Session | None = None, name: str = "out", *, credit: int = 0) -> tuple[SendingLink, ReceivingLink]:
        """Attach a link on which the client sends, and return its client and server ends."""
        link = (session or self.session()[0]).sender(name, Source(name), Target("queue"))
        return link, self._answered(link, credit)

    def _answered(self, link: Any, credit: int) -> Any:
        self.server.events()
        self.run()
        theirs = self.served(EventType.OPENED)
        theirs.attach(theirs.remote.source, theirs.remote.target)
        self.run()
        if credit:
            (link if link.is_receiver else theirs).grant(credit)
            self.run()
            self.server.events()
        return theirs

    def last(self, kind: type[Any], *, to_client: bool = False) -> Any:
        """Return the last performative of this type."""
        heard = self.to_client if to_client else self.to_server
        return next(one for _, one, _ in reversed(heard) if isinstance(one, kind))


def bodies(link: ReceivingLink) -> list[bytes]:
    """Take all received messages from the link and return their bodies."""
    return [message for run in link.take().runs for message in run.messages]


def settle_all(link: ReceivingLink, state: DeliveryState = ACCEPT) -> list[bytes]:
    """Take and settle all received messages, and return their bodies."""
    found: list[bytes] = []
    for first, messages, _ in link.take().runs:
        found += messages
        link.settle(list(range(first, first + len(messages))), state)
    return found


def raw(performative: Performative, payload: bytes = b"", channel: int = 0) -> bytes:
    """Return the bytes of one frame, without any protocol checks."""
    return frame(channel, encode_composite(performative) + payload)
