"""The public `MessageProducer`. `sending/producer_core.py` implements it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from types import TracebackType

from jmsclient.clock import Duration
from jmsclient.destination import Destination
from jmsclient.instrumentation import instruments
from jmsclient.jms.sending.outgoing import mark_as_sent
from jmsclient.jms.sending.producer_core import ProducerCore
from jmsclient.message import Message, MessageKind, PropertyValue
from jmsclient.options import check_seconds


class MessageProducer:
    """Sends messages. Get one from `Session.create_producer`.

    Use it from one thread at a time. Any thread may close it.
    """

    def __init__(self, core: ProducerCore) -> None:
        self._core = core

    @property
    def destination(self) -> Destination | None:
        """The default destination, or None."""
        return self._core.destination

    @property
    def closed(self) -> bool:
        """Whether the producer is closed."""
        return self._core.closed

    @property
    def persistent(self) -> bool:
        """Whether messages are persistent by default. A send's argument or the destination's flag overrides this."""
        return self._core.persistent

    @property
    def priority(self) -> int:
        """The default priority."""
        return self._core.defaults.priority

    @property
    def time_to_live(self) -> float | None:
        """The default time to live in seconds, or None for no expiry."""
        return self._core.defaults.time_to_live

    @property
    def delivery_delay(self) -> float:
        """The default delivery delay in seconds."""
        return self._core.defaults.delivery_delay

    @property
    def send_timeout(self) -> float:
        """Seconds that a send waits for quota or credit."""
        return self._core.send_timeout

    @send_timeout.setter
    def send_timeout(self, value: Duration) -> None:
        self._core.send_timeout = check_seconds("send_timeout", value, minimum=-math.inf, allow_none=True)

    def send(
        self,
        body: object,
        *,
        kind: MessageKind | None = None,
        destination: str | Destination | None = None,
        properties: Mapping[str, PropertyValue] | None = None,
        correlation_id: str | None = None,
        reply_to: str | Destination | None = None,
        type: str | None = None,  # noqa: A002  # the name of the JMS header
        content_type: str | None = None,
        content_encoding: str | None = None,
        persistent: bool | None = None,
        priority: int | None = None,
        time_to_live: Duration | None = None,
        delivery_delay: Duration | None = None,
    ) -> str:
        """Send a message and wait for the broker's confirmation. Arguments override the message's and the producer's values.

        Args:
            body: A body or a `Message`.
            kind: The message kind. Default: derived from the body.
            destination: A queue name, a URI or a destination.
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
            ResourceAllocationError: The message is too large, or `send_timeout` expired. Nothing was sent.
            DestinationPausedError: The destination is paused. Nothing was sent.
            MessageFormatError: No message can carry the body or a property.
            ConfigurationError: An argument is invalid.
            IllegalStateError: The producer or its session is closed, or another thread is using it.
            ConnectionLostError: The connection is lost.
            TransactionRolledBackError: The session's transaction was lost with the connection.
        """
        core = self._core
        options, messages = core.prepare(
            body, kind, destination, properties, correlation_id, reply_to, type, content_type, content_encoding,
            persistent, priority, time_to_live, delivery_delay,
        )  # fmt: skip
        tracer = instruments.tracer
        receipts = core.send(options, messages) if tracer is None else core.send_traced(tracer, options, messages)
        if body.__class__ is not str and isinstance(body, Message):
            mark_as_sent(body, messages[0])
        return receipts[0].message_id

    def send_many(
        self, bodies: Iterable[object], *, content_type: str | None = None, content_encoding: str | None = None
    ) -> list[str]:
        """Send messages to the producer's destination in pipelined batches, and wait for all confirmations.

        Args:
            bodies: Bodies or messages. If the iterable raises, the batch being collected is not sent.
            content_type: The body's MIME type. Text and JSON are encoded in its charset.
            content_encoding: "gzip" or "deflate" compresses text and JSON. Bytes are sent unchanged.

        Returns:
            The message ids, in order.

        Raises:
            JmsClientError: As for `send`. Some messages may have been sent, so any error, also one from `bodies`, gets the
                attributes `confirmed`, `in_doubt` and `unsent` of `SendError` for the whole call. They cover all of a list or
                tuple, and the batches that were collected from another iterable. Resend from `len(error.confirmed)` only if
                nothing is in doubt and there is no gap. An AMQP broker leaves a gap if it refuses one message and accepts a
                later one. In a TRANSACTED session, the confirmed messages still depend on the commit.
        """
        return self._core.send_many(bodies, content_type, content_encoding)

    def close(self) -> None:
        """Close the producer. Idempotent."""
        self._core.close()

    def __enter__(self) -> MessageProducer:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def __repr__(self) -> str:
        return repr(self._core)
