"""Sends and receives through the AMQP transport in tests."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.destination import Queue
from jmsclient.message import MessageKind, PlainContent
from jmsclient.testing.conformance import RecordingListener, RecordingSink
from jmsclient.transport.contract import Arrival, Receiver, ReceiverSpec, Transport, TransportSession
from jmsclient.transport.registry import find_backend, parse_url
from tests.support.brokers.launching import compiled
from tests.support.waiting import TIMEOUT, wait_until

QUEUE = Queue("q")


class Client:
    """A transport with one session, and shortcuts for receiving and sending."""

    def __init__(self, url: str, *, transacted: bool = False, client_id: str | None = None, clock: Clock = SYSTEM_CLOCK) -> None:
        endpoint = parse_url(url, client_id=client_id, clock=clock)
        self.clock = endpoint.clock
        self.listener = RecordingListener()
        self.transport: Transport = find_backend(endpoint.scheme).connect(endpoint, self.listener, deadline=self.deadline())
        self.session: TransportSession = self.transport.open_session(transacted=transacted, deadline=self.deadline())

    def deadline(self, seconds: float = TIMEOUT) -> float | None:
        return self.clock.deadline(seconds)

    def receive(self, **spec: Any) -> tuple[Receiver, RecordingSink]:
        sink = RecordingSink()
        return self.session.open_receiver(ReceiverSpec(**{"destination": QUEUE, **spec}), sink, self.deadline()), sink

    def send(
        self, *bodies: str, room: float = TIMEOUT, confirm: float = TIMEOUT, to: Queue = QUEUE, persistent: bool = False
    ) -> list[Any]:
        sender = self.session.open_sender(to, self.deadline())
        contents = [
            PlainContent(kind=MessageKind.TEXT, body=body, message_id=f"ID:{body}", persistent=persistent) for body in bodies
        ]
        return list(sender.send(contents, room_deadline=self.deadline(room), confirm_timeout=confirm))


def wait_for(sink: RecordingSink, count: int) -> list[Arrival]:
    """Wait until the sink has `count` arrivals, and return them."""
    wait_until(lambda: len(sink.arrivals) >= count, message=lambda: f"expected {count}, got {sink.bodies}")
    return sink.arrivals[:count]


def compiled_java(pom: Path, source: Path, name: str) -> str:
    """Compile a Java test program and return its class path."""
    return compiled(pom, source, name)
