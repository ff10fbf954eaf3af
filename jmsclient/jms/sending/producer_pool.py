"""Defines the keyword arguments of `Connection.send`, and caches the producers of the pooled sessions that it uses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypedDict

from jmsclient.clock import Duration
from jmsclient.destination import Destination
from jmsclient.errors import JmsClientError
from jmsclient.jms.core.session_core import SessionCore
from jmsclient.jms.producer import MessageProducer
from jmsclient.jms.sending.producer_core import ProducerCore
from jmsclient.jms.sending.sender_cache import OpenSenders
from jmsclient.message import MessageKind, PropertyValue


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
    time_to_live: Duration | None
    delivery_delay: Duration | None


class SendArguments(RequestArguments, total=False):
    """The keyword arguments of `MessageProducer.send`, except the destination."""

    reply_to: str | Destination | None


class PooledProducers:
    """A pooled session's producers, one for each recently used destination. Not thread-safe."""

    def __init__(self, session: SessionCore) -> None:
        self._session = session
        self._producers = OpenSenders[MessageProducer]()

    def send(self, destination: Destination, body: object, arguments: SendArguments, timeout: float) -> str:
        """Send a message and return its id. `timeout` limits the wait for quota or credit."""
        producer = self._producers.get(destination, self._open_producer)
        producer.send_timeout = min(timeout, self._session.context.default_send_timeout)
        try:
            return producer.send(body, destination=destination, **arguments)
        except JmsClientError:  # the broker may have detached the producer's sender
            self._producers.remove(destination)
            producer.close()
            raise

    def _open_producer(self, _: Destination, evicted: MessageProducer | None) -> MessageProducer:
        if evicted is not None:
            evicted.close()
        return MessageProducer(ProducerCore(self._session))
