"""`TestBroker`: a broker for one test, with short methods to send, receive and list messages."""

from __future__ import annotations

import secrets
from types import TracebackType
from typing import Any, Protocol, Self

from jmsclient.clock import SYSTEM_CLOCK, Clock, Duration, Wakeup, checked_timeout
from jmsclient.destination import Destination, parse_destination
from jmsclient.errors import ConnectionLostError, IllegalStateError
from jmsclient.jms.sending.outgoing import MessageIds, build_content, with_overrides
from jmsclient.message import Message, MessageKind, PropertyValue
from jmsclient.transport.contract import (
    ACCEPT,
    RELEASE,
    Arrival,
    Receiver,
    ReceiverSpec,
    Transport,
    TransportSession,
)
from jmsclient.transport.registry import find_backend, parse_url
from jmsclient.urls.objects import Url, url_text
from jmsclient.worker.worker import Worker, config_of

MAX_LISTED_MESSAGES = 100_000
"""The maximum number of messages that `messages` returns."""

QUIET_PERIOD = 0.2
"""Seconds without a delivery after which a provider that cannot drain is assumed to have no more messages."""


class Startable(Protocol):
    """An object that a `TestBroker` can run in place of a `Worker`."""

    url: str | None

    def start(self) -> None: ...

    def stop(self) -> Any: ...


def _swap_url(worker: Worker | Startable, url: str | None) -> str | None:
    """Set the worker's URL, and return the previous one."""
    owner = config_of(worker) if isinstance(worker, Worker) else worker
    previous, owner.url = owner.url, url
    return previous


class TestBroker:
    """A broker for one `with` block. Use it from one thread at a time::

        with TestBroker(worker) as broker:
            broker.send("orders", {"item": 7})
            assert broker.receive("invoices", timeout=5).body == {"item": 7}

    Args:
        worker: A worker to run on this broker instead of its own.
        url: The broker to use. Default: a private in-memory broker.
        request_timeout: Seconds to wait for each response from the broker.
    """

    __test__ = False  # keeps pytest from collecting this class because of its name

    def __init__(
        self, worker: Worker | Startable | None = None, *, url: Url | None = None, request_timeout: Duration = 30.0
    ) -> None:
        self.url = url_text(url or "") or f"embedded:test-{secrets.token_hex(8)}?private=yes"
        """The broker's URL."""
        self._worker = worker
        self._original_url: str | None = None
        self._request_timeout = checked_timeout(request_timeout, "request_timeout")
        self._ids = MessageIds()
        self._clock: Clock = SYSTEM_CLOCK
        self._transport: Transport | None = None
        self._session: TransportSession | None = None
        self._connection_error: Exception | None = None

    def __enter__(self) -> Self:
        endpoint = parse_url(self.url)
        self._clock = endpoint.clock
        self._transport = find_backend(endpoint.scheme).connect(endpoint, self, deadline=self._deadline)
        self._session = self._transport.open_session(transacted=False, deadline=self._deadline)
        if self._worker is not None:
            self._original_url = _swap_url(self._worker, self.url)
            try:
                self._worker.start()
            except BaseException:
                self._clean_up()
                raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            if self._worker is not None:
                self._worker.stop()
        finally:
            self._clean_up()

    def _clean_up(self) -> None:
        if self._worker is not None:
            _swap_url(self._worker, self._original_url)
        transport, self._transport, self._session = self._transport, None, None
        if transport is not None:
            transport.close(self._deadline)

    def lost(self, error: Exception) -> None:
        """Record the loss of the connection, as reported by the backend. Later operations raise ConnectionLostError."""
        self._connection_error = error

    @property
    def _deadline(self) -> float | None:
        return self._clock.deadline(self._request_timeout)

    @property
    def transport(self) -> Transport:
        """The connection to the broker. Raises ConnectionLostError if it was lost, and IllegalStateError outside the block."""
        self._require_session()
        assert self._transport is not None
        return self._transport

    def _require_session(self) -> TransportSession:
        if self._connection_error is not None:
            raise ConnectionLostError(
                f"the connection to the test broker was lost: {self._connection_error}"
            ) from self._connection_error
        if self._session is None:
            raise IllegalStateError("a TestBroker can be used only inside its with block")
        return self._session

    # -- sending and receiving ----------------------------------------------------------------------------------------

    def send(
        self,
        destination: str | Destination,
        body: object = None,
        *,
        kind: MessageKind | None = None,
        properties: dict[str, PropertyValue] | None = None,
        correlation_id: str | None = None,
        reply_to: str | Destination | None = None,
        type: str | None = None,  # noqa: A002  # named after the JMS header
        content_type: str | None = None,
        content_encoding: str | None = None,
        persistent: bool = True,
        priority: int = 4,
        time_to_live: Duration | None = None,
        delivery_delay: Duration = 0.0,
    ) -> str:
        """Send a message and wait for its confirmation.

        Args:
            destination: A queue name, a URI or a destination.
            body: A body or a `Message`.
            kind: The JMS message type, such as `MessageKind.MAP`. By default it follows from the body.
            properties: Application properties.
            correlation_id: The id that links a reply to its request.
            reply_to: The destination for replies.
            type: The JMSType header.
            content_type: The body's MIME type. Text and JSON are encoded in its charset.
            content_encoding: "gzip" or "deflate" compresses text and JSON. Bytes are sent unchanged.
            persistent: Whether the broker stores the message durably.
            priority: From 0 (lowest) to 9.
            time_to_live: Seconds until the message expires.
            delivery_delay: Seconds before the message may be delivered.

        Returns:
            The message id.

        Raises:
            SendError: The message was refused or not confirmed.
            InvalidDestinationError: The destination is invalid, or the broker refused it.
            MessageFormatError: No message can carry the body or a property.
        """
        target = parse_destination(destination)
        if kind is not None:
            body = Message(body, kind=kind)
        if isinstance(body, Message):
            body = with_overrides(body, properties, correlation_id, reply_to, type, content_type, content_encoding)
        else:
            body = Message(
                body,
                properties=properties,
                correlation_id=correlation_id,
                reply_to=reply_to,
                type=type,
                content_type=content_type,
                content_encoding=content_encoding,
            )
        content = build_content(
            body,
            destination=target,
            message_id=self._ids.next(),
            now=self._clock.wall(),
            persistent=persistent,
            priority=priority,
            time_to_live=time_to_live,
            delivery_delay=delivery_delay,
        )
        sender = self._require_session().open_sender(target, self._deadline)
        try:
            (receipt,) = sender.send([content], room_deadline=self._deadline, confirm_timeout=self._request_timeout)
        finally:
            sender.close(self._deadline)
        return receipt.message_id

    def receive(self, destination: str | Destination, timeout: Duration | None = 5.0) -> Message | None:
        """Receive and acknowledge a queue's next message.

        Args:
            destination: A queue name, a URI or a destination.
            timeout: Seconds to wait; None waits forever.

        Returns:
            The message, or None if the timeout expires.
        """
        limit = checked_timeout(timeout)
        sink = _CollectingSink(self._clock.wakeup())
        receiver = self._require_session().open_receiver(
            ReceiverSpec(destination=parse_destination(destination)), sink, self._deadline
        )
        try:
            receiver.request(1)
            sink.wakeup.wait(limit)
            if not sink.arrivals:
                self._drain(receiver, sink)
            if not sink.arrivals:
                return None
            arrival = sink.arrivals[0]
            receiver.settle([arrival], ACCEPT)
        finally:
            receiver.close(self._deadline)
        return Message.received(arrival.content, delivery_count=arrival.delivery_count)

    def messages(self, destination: str | Destination) -> list[Message]:
        """List a queue's waiting messages without consuming them or changing their delivery counts.

        Args:
            destination: A queue name, a URI or a destination.

        Returns:
            The messages in delivery order, except those that consumers hold.
        """
        sink = _CollectingSink(self._clock.wakeup())
        capabilities = self.transport.capabilities
        # Browse with a Java client, because its drain misses messages and its releases count as deliveries.
        browses = capabilities.browse and capabilities.commit_takes_delivered
        spec = ReceiverSpec(destination=parse_destination(destination), kind="browse" if browses else "queue")
        receiver = self._require_session().open_receiver(spec, sink, self._deadline)
        try:
            receiver.request(MAX_LISTED_MESSAGES)
            self._drain(receiver, sink)
            if not browses:
                receiver.settle(sink.arrivals, RELEASE)
        finally:
            receiver.close(self._deadline)
        return [Message.received(arrival.content, delivery_count=arrival.delivery_count) for arrival in sink.arrivals]

    def _drain(self, receiver: Receiver, sink: _CollectingSink) -> None:
        """Wait until no more messages are in transit. If the provider cannot drain, wait for a quiet period instead."""
        if self.transport.capabilities.drain != "no":
            receiver.drain(self._deadline)
            return
        while sink.wakeup.wait(QUIET_PERIOD):
            pass
        receiver.withdraw()


class _CollectingSink:
    """A sink that collects arrivals and wakes the waiting thread."""

    def __init__(self, wakeup: Wakeup) -> None:
        self.wakeup = wakeup
        self.arrivals: list[Arrival] = []

    def delivered(self, batch: list[Arrival]) -> None:
        self.arrivals.extend(batch)
        self.wakeup.wake()

    def closed(self, error: Exception | None) -> None:
        self.wakeup.wake()

    def recall(self) -> None:
        """Do nothing, because the sink exists only during one call to `receive` or `messages`, which settles its messages."""
