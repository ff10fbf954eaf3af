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


def take_output(engine: Engine) -> bytes:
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
            outgoing, incoming = take_output(self.client), take_output(self.server)
            if not outgoing and not incoming:
                return self.client.events()
            self.to_server += frames(outgoing)
            self.to_client += frames(incoming)
            self.server.receive(outgoing)
            self.client.receive(incoming)

    def server_endpoint(self, event_type: EventType) -> Any:
        """Return the only server endpoint that has an event of this type."""
        (endpoint,) = [event.endpoint for event in self.server.events() if event.type is event_type]
        return endpoint

    def session(self) -> tuple[Session, Session]:
        """Begin a session from the client, and return its client and server ends."""
        self.server.events()
        client_session = self.client.session()
        self.run()
        server_session: Session = self.server_endpoint(EventType.OPENED)
        server_session.begin()
        self.run()
        return client_session, server_session

    def receiver(self, session: Session | None = None, name: str = "in", *, credit: int = 0) -> tuple[ReceivingLink, SendingLink]:
        """Attach a link on which the client receives, and return its client and server ends."""
        link = (session or self.session()[0]).receiver(name, Source("queue"), Target(name))
        return link, self._complete_attach(link, credit)

    def sender(self, session: Session | None = None, name: str = "out", *, credit: int = 0) -> tuple[SendingLink, ReceivingLink]:
        """Attach a link on which the client sends, and return its client and server ends."""
        link = (session or self.session()[0]).sender(name, Source(name), Target("queue"))
        return link, self._complete_attach(link, credit)

    def _complete_attach(self, link: Any, credit: int) -> Any:
        self.server.events()
        self.run()
        server_link = self.server_endpoint(EventType.OPENED)
        server_link.attach(server_link.remote.source, server_link.remote.target)
        self.run()
        if credit:
            (link if link.is_receiver else server_link).grant(credit)
            self.run()
            self.server.events()
        return server_link

    def last(self, kind: type[Any], *, to_client: bool = False) -> Any:
        """Return the last performative of this type."""
        recorded = self.to_client if to_client else self.to_server
        return next(performative for _, performative, _ in reversed(recorded) if isinstance(performative, kind))


def bodies(link: ReceivingLink) -> list[bytes]:
    """Take all received messages from the link and return their bodies."""
    return [message for run in link.take().runs for message in run.messages]


def settle_all(link: ReceivingLink, state: DeliveryState = ACCEPT) -> list[bytes]:
    """Take and settle all received messages, and return their bodies."""
    taken: list[bytes] = []
    for first, messages, _ in link.take().runs:
        taken += messages
        link.settle(list(range(first, first + len(messages))), state)
    return taken


def raw(performative: Performative, payload: bytes = b"", channel: int = 0) -> bytes:
    """Return the bytes of one frame, without any protocol checks."""
    return frame(channel, encode_composite(performative) + payload)
