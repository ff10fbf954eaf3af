"""The sessions and producers behind the thread-safe `Connection.send`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import TIMEOUT_MAX
from typing import TypedDict

from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError, ResourceAllocationError
from jmsclient.jms.core.session_core import SessionCore
from jmsclient.jms.producer import MessageProducer
from jmsclient.jms.sending.producer_core import ProducerCore
from jmsclient.message import MessageKind, PropertyValue

MAX_SESSIONS = 16
"""Brokers limit the sessions per connection."""
MAX_DESTINATIONS = 64
"""A producer is replaced after this many destinations, because it keeps a sender open for each."""


class RequestArguments(TypedDict, total=False):
    """The keyword arguments of `MessageProducer.send` that a request may set."""

    kind: MessageKind | None
    properties: Mapping[str, PropertyValue] | None
    correlation_id: str | None
    type: str | None
    content_type: str | None
    content_encoding: str | None
    persistent: bool | None
    priority: int | None
    time_to_live: float | None
    delivery_delay: float | None


class SendArguments(RequestArguments, total=False):
    """The keyword arguments of `MessageProducer.send`, except the destination."""

    reply_to: str | Destination | None


class PooledProducer:
    """A session and its producer, used by one thread at a time."""

    def __init__(self, session: SessionCore) -> None:
        self._session = session
        self._producer = MessageProducer(ProducerCore(session))
        self._routes: set[str] = set()

    def send(self, destination: Destination, body: object, arguments: SendArguments, timeout: float) -> str:
        self._routes.add(destination.route)
        if self._producer.closed or len(self._routes) > MAX_DESTINATIONS:
            self._producer.close()
            self._producer, self._routes = MessageProducer(ProducerCore(self._session)), {destination.route}
        self._producer.send_timeout = min(timeout, self._session.context.default_send_timeout)
        try:
            return self._producer.send(body, destination=destination, **arguments)
        except JmsClientError:
            self._producer.close()  # the broker may have detached its sender
            raise


class ProducerPool:
    """Lends each sending thread a producer. Sessions open on demand and close with their connection. Thread-safe."""

    def __init__(self) -> None:
        self._idle: deque[PooledProducer] = deque()
        self._permits: SimpleQueue[None] = SimpleQueue()  # an exception from a signal handler can break a Semaphore
        for _ in range(MAX_SESSIONS):
            self._permits.put(None)

    def send(
        self,
        create_session: Callable[[], SessionCore],
        destination: Destination,
        body: object,
        arguments: SendArguments,
        timeout: float,
    ) -> str:
        """Send a message and return its id. `timeout` limits the waits for a free producer and for room at the broker."""
        try:
            self._permits.get(timeout=min(timeout, TIMEOUT_MAX))
        except Empty:
            raise ResourceAllocationError(
                f"nothing was sent to {destination.address}: {MAX_SESSIONS} other sends were still waiting for the broker after "
                f"{timeout:g} s; try again later"
            ) from None
        producer = None
        try:
            with suppress(IndexError):
                producer = self._idle.pop()
            producer = producer or PooledProducer(create_session())
            return producer.send(destination, body, arguments, timeout)
        finally:
            if producer is not None:
                self._idle.append(producer)
            self._permits.put(None)
