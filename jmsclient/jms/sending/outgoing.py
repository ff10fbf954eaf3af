"""Builds the content of outgoing messages from bodies or messages, and adds the id, destination and send options.

The input is copied, so the application can change it and send it again (Jakarta Messaging 3.1 section 7.11). A message id is cheap
to create, because it consists of a random prefix per connection and a counter.
"""

from __future__ import annotations

import itertools
import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import cast

from jmsclient.clock import Duration
from jmsclient.destination import Destination, Persistence
from jmsclient.errors import ConfigurationError
from jmsclient.message import (
    DEFAULT_PRIORITY,
    Content,
    Message,
    MessageKind,
    PlainContent,
    PropertyValue,
    Texts,
    body_size,
    checked_body,
)
from jmsclient.message.content import metadata_size
from jmsclient.message.copy_rules import ORIGINAL_ID
from jmsclient.message.json_text import has_fields
from jmsclient.message.wire import WireDetails
from jmsclient.message.xml_bodies import is_element_type
from jmsclient.options import check_seconds, checked_flag
from jmsclient.transport.brokers.origin import unproven_properties

_TEXT = MessageKind.TEXT
_BYTES = MessageKind.BYTES
_TEXT_BODY_TYPES = {str}


class MessageIds:
    """Generates ids of the form `ID:<prefix>-<n>`. Thread-safe, because `itertools.count` increments atomically."""

    __slots__ = ("number", "prefix")

    def __init__(self) -> None:
        self.prefix = f"ID:{secrets.token_hex(8)}-"
        self.number = itertools.count(1).__next__

    def next(self) -> str:
        return f"{self.prefix}{self.number()}"


def checked_priority(priority: int) -> int:
    """Return `priority`. Raises ConfigurationError unless it is an integer from 0 to 9."""
    if isinstance(priority, bool) or not isinstance(priority, int) or not 0 <= priority <= 9:
        raise ConfigurationError(f"priority={priority!r}: expected a whole number from 0 to 9")
    return priority


def check_bodies(bodies: object) -> None:
    """Raise ConfigurationError if `send_many` got one body, whose keys, characters or fields it would send as messages."""
    is_iterable_model = has_fields(bodies) and hasattr(bodies, "model_dump") and not hasattr(bodies, "root")
    if (
        isinstance(bodies, str | bytes | bytearray | memoryview | Mapping | Message)
        or is_iterable_model
        or is_element_type(type(bodies))
    ):
        raise ConfigurationError(f"send_many got one {type(bodies).__name__}: pass a list of bodies, or call send")


class SendOptions:
    """The validated options for sending messages to one destination.

    `time_to_live` and `delivery_delay` are in seconds, and a time to live of None or 0 means no expiry. The destination's own
    `persistence` flag overrides `persistent`. The constructor raises ConfigurationError for a priority outside 0 to 9 and for
    negative or NaN times.
    """

    __slots__ = ("address", "delivery_delay", "destination", "persistent", "priority", "route", "time_to_live")

    def __init__(
        self,
        destination: Destination,
        *,
        persistent: bool = True,
        priority: int | None = None,
        time_to_live: Duration | None = None,
        delivery_delay: Duration = 0.0,
    ) -> None:
        self.time_to_live = check_seconds("time_to_live", time_to_live, allow_none=True)
        self.delivery_delay = check_seconds("delivery_delay", delivery_delay)
        persistent = persistent is True or checked_flag("persistent", persistent)
        persistence = destination.persistence
        self.destination = destination
        self.address = destination.address
        self.route = destination.route if destination.queue_manager or destination.properties else self.address
        self.persistent = persistent if persistence in (Persistence.APP, Persistence.QDEF) else persistence is Persistence.PERS
        self.priority = DEFAULT_PRIORITY if priority is None else checked_priority(priority)


def build_contents(bodies: Iterable[object], options: SendOptions, ids: MessageIds, now: float) -> list[PlainContent]:
    """Build the content for each body, in order. `now` is the wall-clock time. Raises MessageFormatError for an unsupported body.

    This hot path assigns each field directly, which is five times as fast as a constructor with fourteen keywords (0.1 against 0.5
    us). Values that all messages share are looked up once.
    """
    results: list[PlainContent] = []
    new = PlainContent.__new__
    prefix = ids.prefix
    number = ids.number
    address = options.address
    persistent = options.persistent
    priority = options.priority
    expiration = now + options.time_to_live if options.time_to_live else None
    delivery_time = now + options.delivery_delay if options.delivery_delay else None
    for body in bodies:
        content = new(PlainContent)
        content.content_type = content.wire = None
        if type(body) is str:
            content.kind = _TEXT
            content.size = len(body) if body.isascii() else body_size(body)
        elif type(body) is bytes:
            content.kind = _BYTES
            content.size = len(body)
        elif isinstance(body, Message):
            results.append(_from_message(body, options, f"{prefix}{number()}", now))
            continue
        else:
            content.kind, body, content.content_type = checked_body(body)
            content.size = body_size(body)
        content._body = body
        content._properties = content.correlation_id = content.reply_to = content.type = None
        content.message_id = f"{prefix}{number()}"
        content.destination = address
        content.persistent = persistent
        content.priority = priority
        content.timestamp = now
        content.expiration = expiration
        content.delivery_time = delivery_time
        content.sequence = 0
        results.append(content)
    return results


def build_batch(bodies: list[object], options: SendOptions, ids: MessageIds, now: float) -> Sequence[PlainContent]:
    """Build a batch like `build_contents`, but return a lazy `Texts` for plain texts without an expiry or a delay.

    The result may keep `bodies`, so the caller must not change that list afterwards.
    """
    if options.time_to_live or options.delivery_delay or set(map(type, bodies)) != _TEXT_BODY_TYPES:
        return build_contents(bodies, options, ids, now)
    prefix = ids.prefix
    number = ids.number
    return Texts(
        cast(list[str], bodies),
        [f"{prefix}{number()}" for _ in bodies],
        destination=options.address,
        persistent=options.persistent,
        priority=options.priority,
        timestamp=now,
    )


def build_content(
    message: Message,
    *,
    destination: Destination,
    message_id: str,
    now: float,
    persistent: bool = True,
    priority: int | None = None,
    time_to_live: Duration | None = None,
    delivery_delay: Duration = 0.0,
) -> PlainContent:
    """Build the content of one outgoing message. `now` is the wall-clock time. `SendOptions` validates the other arguments."""
    options = SendOptions(
        destination, persistent=persistent, priority=priority, time_to_live=time_to_live, delivery_delay=delivery_delay
    )
    return _from_message(message, options, message_id, now)


def with_overrides(
    message: Message,
    properties: Mapping[str, PropertyValue] | None,
    correlation_id: str | None,
    reply_to: str | Destination | None,
    type: str | None,  # noqa: A002
    content_type: str | None = None,
    content_encoding: str | None = None,
) -> Message:
    """Return a copy with the given headers and properties, or the message itself if none is given."""
    if properties is None and correlation_id is reply_to is type is content_type is content_encoding is None:
        return message
    source = message.content
    copy = Message(
        kind=source.kind,
        properties=properties,
        correlation_id=source.header("correlation_id") if correlation_id is None else correlation_id,
        reply_to=source.header("reply_to") if reply_to is None else reply_to,
        type=source.header("type") if type is None else type,
    )
    content = copy._writable_content()
    content.wire = _wire_to_send(source)
    copy._body = content._body = checked_body(source.body(), source.kind, nested=content.wire is not None)[1]
    content._properties = {**message._properties_to_send(unproven_properties), **content.properties()}
    content.content_type = source.header("content_type")
    if content_type is not None or content_encoding is not None:
        content.set_content_headers(content_type, content_encoding)
    return copy


def with_content_headers(body: object, content_type: str | None, content_encoding: str | None) -> Message:
    """Return a body or message as a message with this content type and encoding. Raises MessageFormatError."""
    if isinstance(body, Message):
        return with_overrides(body, None, None, None, None, content_type, content_encoding)
    return Message(body, content_type=content_type, content_encoding=content_encoding)


def mark_as_sent(message: Message, sent: Content) -> None:
    """Update the caller's `message` with the headers that sending has set, such as the id and timestamp (Jakarta Messaging 3.4).

    A received message that is forwarded unchanged is not updated, because its content is shared. The embedded broker uses the same
    content object for redeliveries and for other subscribers.
    """
    if message.shares_content:
        return
    for name in ("message_id", "destination", "timestamp", "expiration", "delivery_time", "persistent", "priority"):
        setattr(message.content, name, getattr(sent, name))


def _wire_to_send(content: Content) -> WireDetails | None:
    wire = content.wire_details()
    return None if wire is None else wire.for_new_message(is_text=content.kind is _TEXT)


def _from_message(message: Message, options: SendOptions, message_id: str, now: float) -> PlainContent:
    source = message.content
    body = source.body()  # `body()` returns a copy, so the caller's later changes are not sent
    wire = _wire_to_send(source)
    if type(body) is dict or type(body) is list:
        # The caller may have changed the body since it was validated.
        body = checked_body(body, source.kind, nested=wire is not None)[1]
    properties = message._properties_to_send(unproven_properties) or None
    if properties:
        # Every send creates a new message, so drop the original id even if the application copied it.
        properties.pop(ORIGINAL_ID, None)
    content = PlainContent.__new__(PlainContent)  # direct assignments are faster than the constructor
    content.kind = source.kind
    content._body = body
    content._properties = properties
    content.correlation_id = source.header("correlation_id")
    content.reply_to = source.header("reply_to")
    content.type = source.header("type")
    content.content_type = source.header("content_type")
    content.wire = wire
    content.message_id = message_id
    content.timestamp = now
    content.destination = options.address
    content.persistent = options.persistent
    content.priority = options.priority
    content.expiration = now + options.time_to_live if options.time_to_live else None
    content.delivery_time = now + options.delivery_delay if options.delivery_delay else None
    content.size = len(body) if body.__class__ is bytes else body_size(body)
    content.size += metadata_size(properties, content.correlation_id, content.reply_to, content.type)
    content.sequence = 0
    return content
