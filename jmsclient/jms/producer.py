"""MessageProducer: makes what is sent from what people give, and hands it to a sender.

Owns the headers of a sent message (Jakarta Messaging 3.4, 7.8 to 7.10) and the ids. Must not know how a provider stores it.
Rules RA-2 (persistence), IF-30 to IF-32. One thread at a time, the session's.
"""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from types import TracebackType
from typing import TYPE_CHECKING

from jmsclient.destination import Destination, Queue, parse_destination
from jmsclient.errors import ConfigurationError, IllegalStateError, UnsupportedFeatureError
from jmsclient.instrumentation import MessageTracer, SendSpan, instruments
from jmsclient.jms.sending.outgoing import SendOptions, batch, contents, overridden, with_content_headers
from jmsclient.jms.sending.pipelined_send import Ahead, ids_of
from jmsclient.message import Content, Message, MessageKind, PlainContent, PropertyValue, checked_properties
from jmsclient.message.content import metadata_size
from jmsclient.options import seconds
from jmsclient.transport.contract import Begun, Receipt, Sender

if TYPE_CHECKING:
    from jmsclient.jms.session import Session

SEND_BATCH = 256
"""Messages of one part of a `send_many`. At most two are under way, so that an endless iterable does not fill the memory."""
STALE_AFTER = 0.01
"""Seconds after which the timestamps of a part that is not sent yet are renewed."""
_ANYWHERE = Queue("anywhere")


class MessageProducer:
    """Sends messages. Get one from `Session.create_producer`.

    Use it from one thread at a time. Any thread may close it.
    """

    def __init__(
        self,
        session: Session,
        destination: Destination | None,
        *,
        persistent: bool,
        priority: int,
        time_to_live: float | None,
        delivery_delay: float,
        send_timeout: float | None,
    ) -> None:
        self.destination = destination
        """The default destination, or None."""
        seconds("send_timeout", send_timeout, none=True)
        self.send_timeout = session.context.default_send_timeout if send_timeout is None else send_timeout
        """Seconds that a send waits for quota or credit."""
        self.closed = False
        """Whether the producer is closed."""
        self._session = session
        self._context = session.context
        self._settings = session.context.destination_settings
        self._clock = session.clock
        self._ids = session.context.message_ids
        self._senders: dict[str, Sender] = {}
        self._persistent = persistent
        self._usual = SendOptions(  # what most sends use, checked once
            destination or _ANYWHERE,
            persistent=persistent,
            priority=priority,
            time_to_live=time_to_live,
            delivery_delay=delivery_delay,
        )
        if delivery_delay:
            self._check_delay()

    @property
    def persistent(self) -> bool:
        """Whether messages are persistent, unless the send or the destination specifies it."""
        return self._persistent

    @property
    def priority(self) -> int:
        """The default priority."""
        return self._usual.priority

    @property
    def time_to_live(self) -> float | None:
        """The default time to live in seconds, or None for no expiry."""
        return self._usual.time_to_live

    @property
    def delivery_delay(self) -> float:
        """The default delivery delay in seconds."""
        return self._usual.delivery_delay

    def send(
        self,
        body: object,
        *,
        kind: MessageKind | None = None,
        destination: str | Destination | None = None,
        properties: Mapping[str, PropertyValue] | None = None,
        correlation_id: str | None = None,
        reply_to: str | Destination | None = None,
        type: str | None = None,  # noqa: A002  the JMS header is called so
        content_type: str | None = None,
        content_encoding: str | None = None,
        persistent: bool | None = None,
        priority: int | None = None,
        time_to_live: float | None = None,
        delivery_delay: float | None = None,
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
        if destination is None and persistent is None and priority is None and time_to_live is None and delivery_delay is None:
            sending = self._usual
            if self.destination is None:
                raise self._nowhere_error()
        else:
            sending = self._sending(self._target(destination), persistent, priority, time_to_live, delivery_delay)
        extras = properties is not None or correlation_id is not None or reply_to is not None or type is not None
        if kind is not None:
            body = Message(body, kind=kind)
        given = body
        if extras and isinstance(body, Message):
            body = overridden(body, properties, correlation_id, reply_to, type)
            extras = False
        made = contents((body,), sending, self._ids, self._clock.wall())
        if extras:
            _add(made[0], properties, correlation_id, reply_to, type)
        if content_type is not None or content_encoding is not None:
            made[0].set_content_headers(content_type, content_encoding)
        if made[0].reply_to is not None:
            self._settings.resolve_reply_to(made[0])
        tracer = instruments.tracer
        message_id = (self._send(sending, made) if tracer is None else self._send_traced(tracer, sending, made))[0].message_id
        if given.__class__ is not str and isinstance(given, Message):
            mark_as_sent(given, made[0])
        return message_id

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
            SendError: A batch failed. Earlier batches were sent. The error lists the ids of this batch, and of the next if it
                was in transit.
            JmsClientError: As for `send`.
        """
        if self.destination is None:
            raise self._nowhere_error()
        if content_type is not None or content_encoding is not None:
            bodies = (with_content_headers(body, content_type, content_encoding) for body in bodies)
        tracer = instruments.tracer
        if tracer is None:
            return self._send_many(bodies, None)
        with tracer.sending(self._context.transport.peer, self.destination) as span:
            return self._send_many(bodies, span)

    def _send_many(self, bodies: Iterable[object], span: SendSpan | None) -> list[str]:
        sending, rest = self._usual, iter(bodies)
        ids: list[str] = []
        ahead: Ahead | None = None
        try:
            while made := self._part(islice(rest, SEND_BATCH), traced=span is not None):
                self._stamp(made, span)
                if ahead is None and (len(made) < SEND_BATCH or not self._goes_ahead(sending)):
                    ids += ids_of(self._send(sending, made))
                else:
                    ahead = ahead or self._ahead(sending)
                    ids += ahead.send(made)
        except Exception:
            if ahead is not None:
                ahead.finish()
            raise
        except BaseException:
            if ahead is not None:
                ahead.stop()
            raise
        return ids if ahead is None else ids + ahead.finish()

    # -- making what is sent ----------------------------------------------------------------------------------------

    def _part(self, bodies: Iterator[object], *, traced: bool) -> Sequence[PlainContent]:
        """Make one part of a `send_many`. Each body is copied before the next is read, because an iterator may reuse its object."""
        texts: list[object] = []
        for body in bodies:
            texts.append(body)
            if type(body) is not str or traced:  # a batch of texts has no room for properties
                made = contents(chain(texts, bodies), self._usual, self._ids, self._clock.wall())
                for content in made if self._settings.values else ():
                    self._settings.resolve_reply_to(content)
                return made
        return batch(texts, self._usual, self._ids, self._clock.wall())

    def _stamp(self, part: Sequence[PlainContent], span: SendSpan | None) -> None:
        """Prepare a part that is about to be sent. Its times count from now, however long it took to collect."""
        if span is not None:
            span.inject(part)
        if isinstance(part, list) and (late := self._clock.wall() - part[0].timestamp) > STALE_AFTER:
            for content in part:
                content.timestamp += late
                content.expiration = content.expiration and content.expiration + late
                content.delivery_time = content.delivery_time and content.delivery_time + late

    def _target(self, destination: str | Destination | None) -> Destination:
        if destination is None:
            if self.destination is None:
                raise self._nowhere_error()
            return self.destination
        given = self._settings.resolve(parse_destination(destination))
        if self.destination is not None and given.address != self.destination.address:
            raise IllegalStateError(
                f"this producer sends to {self.destination.address}; to send to {given.address}, create another producer"
            )
        return given

    def _nowhere_error(self) -> ConfigurationError:
        return ConfigurationError("no destination: this producer was created without one, so pass a destination to each send")

    def _sending(
        self,
        target: Destination,
        persistent: bool | None,
        priority: int | None,
        time_to_live: float | None,
        delivery_delay: float | None,
    ) -> SendOptions:
        """What this send says, and where it says nothing, what the producer does."""
        usual = self._usual
        sending = SendOptions(
            target,
            persistent=self._persistent if persistent is None else persistent,
            priority=usual.priority if priority is None else priority,
            time_to_live=usual.time_to_live if time_to_live is None else time_to_live,
            delivery_delay=usual.delivery_delay if delivery_delay is None else delivery_delay,
        )
        if sending.delivery_delay:
            self._check_delay()
        return sending

    def _check_delay(self) -> None:
        if not self._session.capabilities.delayed_delivery:
            raise UnsupportedFeatureError(
                "delivery_delay: this broker does not support delayed delivery; send the message when it is due"
            )

    # -- handing it over --------------------------------------------------------------------------------------------

    def _send(self, sending: SendOptions, made: Sequence[PlainContent]) -> Sequence[Receipt]:
        session = self._session
        me = get_ident()
        if self.closed:
            raise IllegalStateError("this producer is closed")
        if session.closed or self._context.failure is not None:
            session.check_alive()
        if session.inside:
            raise session.busy_error()
        session.inside = me
        try:
            if session.owner:
                session.check_owner(me)
            sender = self._senders.get(sending.route) or self._open(sending.destination)
            return sender.send(made, room_deadline=self._clock.deadline(self.send_timeout), confirm_timeout=session.request_timeout)
        finally:
            session.inside = 0

    def _send_traced(self, tracer: MessageTracer, sending: SendOptions, made: Sequence[PlainContent]) -> Sequence[Receipt]:
        with tracer.sending(self._context.transport.peer, sending.destination) as span:
            span.inject(made)
            return self._send(sending, made)

    def _goes_ahead(self, sending: SendOptions) -> bool:
        sender = self._senders.get(sending.route)
        return sender is not None and sender.most_ahead > 0

    def _ahead(self, sending: SendOptions) -> Ahead:
        return Ahead(
            send=lambda part: self._send(sending, part),
            begin=lambda part, under_way: self._begin(sending, part, under_way),
            finish=self._finish,
        )

    def _begin(self, sending: SendOptions, made: Sequence[PlainContent], under_way: int) -> Begun | None:
        """Begin to send, as `Sender.begin` does; None where that would be too much at once."""
        if self.closed:
            raise IllegalStateError("this producer is closed")

        def begin() -> Begun | None:
            sender = self._senders.get(sending.route)
            most = 0 if sender is None else sender.most_ahead
            if sender is None or not most or under_way + sum([content.size for content in made]) > most:
                return None
            return sender.begin(made)

        return self._session.run_inside(begin)

    def _finish(self, begun: Begun) -> Sequence[Receipt]:
        """Learn what became of messages that were begun, as `Begun.finish` does, whatever was closed meanwhile and whoever else is
        inside."""
        session = self._session
        if session.inside:
            return self._finished(begun)
        session.inside = get_ident()
        try:
            return self._finished(begun)
        finally:
            session.inside = 0

    def _finished(self, begun: Begun) -> Sequence[Receipt]:
        room = self._clock.deadline(self.send_timeout)
        return begun.finish(room_deadline=room, confirm_timeout=self._session.request_timeout)

    def _open(self, target: Destination) -> Sender:
        session = self._session
        deadline = self._clock.deadline(session.request_timeout)
        self._context.transport.ready(deadline)
        session.capabilities.check_destination(target)

        def opened() -> Sender:
            self._senders[target.route] = sender = session.transport_session.open_sender(target, deadline)
            return sender

        return session.background.shielded(opened)

    def close(self) -> None:
        """Close the producer. Idempotent."""
        if not self.closed:
            self.closed = True
            self._session.background.note(self._detach)
            self._session.producer_closed(self)

    def _detach(self) -> None:
        for sender in self._senders.values():
            sender.close(self._clock.deadline(self._session.request_timeout))

    def __enter__(self) -> MessageProducer:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<MessageProducer {self.destination or 'to anywhere'}{' closed' if self.closed else ''}>"


def _add(
    content: PlainContent,
    properties: Mapping[str, PropertyValue] | None,
    correlation_id: str | None,
    reply_to: str | Destination | None,
    type: str | None,  # noqa: A002
) -> None:
    """What the send says beside the body."""
    content._properties = checked_properties(properties)
    content.correlation_id = correlation_id
    content.reply_to = None if reply_to is None else parse_destination(reply_to).route
    content.type = type
    content.size += metadata_size(content._properties, correlation_id, content.reply_to, type)


def mark_as_sent(message: Message, sent: Content) -> None:
    """The headers that sending sets are then seen on the caller's own message (JM 3.4). A message that is forwarded as it was
    received keeps its headers: an embedded broker delivers that very content again, and to other subscribers."""
    if message.shares_content:
        return
    for name in ("message_id", "destination", "timestamp", "expiration", "delivery_time", "persistent", "priority"):
        setattr(message.content, name, getattr(sent, name))
