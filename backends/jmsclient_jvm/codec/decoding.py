"""Converts Java messages to `PlainContent`. It parses the format that `java/MessageReader.java` writes."""

from __future__ import annotations

import time
from base64 import b64decode
from collections.abc import Callable
from json import JSONDecoder
from typing import Any

import jpype

from jmsclient.errors import ConnectionLostError, InvalidDestinationError
from jmsclient.message import DEFAULT_PRIORITY, MessageKind, PlainContent
from jmsclient.message.conversion import Byte, Float, Int, Short
from jmsclient.message.copy_rules import ORIGINAL_ID
from jmsclient.message.json_text import json_type
from jmsclient.message.wire import WireDetails
from jmsclient.transport.addresses import usable_reply_address
from jmsclient_jvm.codec.content import (
    CONTENT_ENCODING,
    CONTENT_TYPE,
    PACKED,
    SEGMENT,
    SERIALIZED_OBJECT,
    OpaqueBody,
    SegmentContent,
    UnreadableContent,
    unescape_name,
    unpack_properties,
)
from jmsclient_jvm.codec.destinations import from_java
from jmsclient_jvm.context import JvmContext

Received = tuple[PlainContent, int]
"""A message and its delivery count, which is -1 if unknown."""

NON_PERSISTENT = 1
_KINDS = {kind.value: kind for kind in MessageKind}
_TYPES: dict[str, Callable[[str], Any]] = {
    "Byte": lambda text: Byte(int(text)),
    "Short": lambda text: Short(int(text)),
    "Integer": lambda text: Int(int(text)),
    "Float": lambda text: Float(float(text)),
    "Double": float,
    "bytes": b64decode,
}
_SEGMENT_ERROR = (
    "it is one segment of a longer message ({}), and the Java client cannot join segments; "
    "have the sender send whole messages, or add mdReadEnabled=true to the destination to receive the segments"
)
_parse_json = JSONDecoder().raw_decode


class MessageDecoder:
    """Reads the messages of one destination, on one thread at a time.

    `source` is the Java destination. Create the decoder before the consumer, because the profile may adjust `source`.
    """

    def __init__(self, context: JvmContext, address: str, source: Any = None) -> None:
        self._context = context
        self._address = address
        profile, reader_class = context.profile, jpype.JClass("jmsclient.MessageReader")
        segment_properties = None if source is None else profile.watch_segments(source)
        self._finds_segments = segment_properties is not None
        hidden = (*profile.internal_properties, *(segment_properties or ()))
        self.reader = reader_class(context.api.Message.class_, hidden, profile.short_waits_keep_order)
        self._can_wait = profile.can_wait and context.settings.timed_receive
        self._shortest_wait = 1 if profile.short_waits_keep_order else context.poll_milliseconds
        self.failure: Exception | None = None
        """The Java exception that ended the last batch early."""
        self.may_have_timed_out = False
        """Whether a receive may have timed out, even if it returned a message. Only the caller resets this flag."""

    @property
    def last_message(self) -> Any:
        """The Java message that was read last."""
        return self.reader.message

    def receive(self, consumer: Any, milliseconds: int | None = None) -> Received | None:
        """Receive and read a message in one Java call. Return None after the timeout, by default the poll interval."""
        encoded = self._poll(self.reader.receive, consumer, milliseconds or self._context.poll_milliseconds)
        return None if encoded is None else self.decode(encoded)[0]

    def receive_many(self, source: Any, limit: int) -> list[Received]:
        """Wait for a message, and return it together with any messages that are available at once. Check `failure` afterwards."""
        return self._receive_batch(source, limit, False, None)

    def receive_non_persistent(self, consumer: Any, limit: int, *, acknowledge: bool) -> list[Received]:
        """Receive like `receive_many`, but end the batch after a persistent message.

        With `acknowledge`, each non-persistent message is acknowledged individually.
        """
        individual = self._context.profile.individual_acknowledge
        return self._receive_batch(consumer, limit, True, individual[1] if individual and acknowledge else None)

    def read(self, message: Any) -> Received:
        """Read a Java message."""
        return self.decode(self.reader.read(message))[0]

    def _receive_batch(self, source: Any, limit: int, *arguments: object) -> list[Received]:
        encoded = self._poll(self.reader.receiveMany, source, self._context.poll_milliseconds, limit, *arguments)
        self.failure = self.reader.failure
        self.may_have_timed_out |= limit > 1
        return [] if encoded is None else self.decode(encoded)

    def _poll(self, receive: Callable[..., Any], source: Any, milliseconds: int, *arguments: object) -> Any:
        if self._can_wait and milliseconds >= self._shortest_wait:
            timeout_at = time.monotonic() + (milliseconds - 1) / 1000  # Java counts whole milliseconds
            encoded = receive(source, milliseconds, *arguments)
            self.may_have_timed_out |= encoded is None or time.monotonic() >= timeout_at
        elif (encoded := receive(source, 0, *arguments)) is None:
            time.sleep(milliseconds / 1000)
        return encoded

    def decode(self, encoded: Any) -> list[Received]:
        """Decode the result of the last call on `reader`."""
        head, _, bodies = bytes(encoded).partition(b"\n")
        batch, start = [], 0
        for index, fields in enumerate(_parse_json(head.decode())[0]):
            end = start + fields[-1]
            batch.append(self._decode(index, fields, bodies[start:end]))
            start = end
        return batch

    def _decode(self, index: int, fields: list[Any], raw: bytes) -> Received:
        (
            message_id, mode, priority, timestamp, expiration, delivery_time, correlation_id, message_type,
            count, has_reply_to, properties, kind, body, error, _,
        ) = fields  # fmt: skip
        if body is None and kind == "text":
            body = self._context.profile.null_text
        content_class = PlainContent
        if self._finds_segments and (position := self._context.profile.segment_position(properties)):
            properties[SEGMENT] = position
        if properties:
            properties = {unescape_name(name): _property(value) for name, value in properties.items()}
            if PACKED in properties:
                properties = unpack_properties(properties)
            if stable_id := self._context.profile.stable_id(properties):
                properties.setdefault(ORIGINAL_ID, stable_id)  # The stable id lets a trigger's history recognise a redelivery.
            if body and (error := self._context.profile.misreading(properties, body)):
                kind, raw = "message", str(body).encode(errors="replace")
            if self._finds_segments and SEGMENT in properties:
                content_class, error = SegmentContent, _SEGMENT_ERROR.format(properties[SEGMENT])
                kind, raw = "message", body.encode(errors="replace") if isinstance(body, str) else raw
        content = (UnreadableContent if error and content_class is PlainContent else content_class)(
            kind=_KINDS[kind],
            body=body if kind == "text" else self._opaque(index, raw) if error or kind == "object" else _body(kind, body, raw),
            message_id=message_id,
            destination=self._address,
            persistent=mode != NON_PERSISTENT,
            priority=DEFAULT_PRIORITY if priority is None else priority,
            timestamp=timestamp / 1000 if timestamp else None,
            expiration=expiration / 1000 if expiration else None,
            delivery_time=delivery_time / 1000 if delivery_time and delivery_time > (timestamp or 0) else None,
            correlation_id=correlation_id,
            reply_to=self._reply_to(index) if has_reply_to else None,
            type=message_type,
            wire=_pop_wire_details(properties) if properties else None,
            properties=properties,
        )
        if content.wire is not None and (content_type := content.wire.content_type):
            if kind == "text":
                content.content_type = json_type(content_type)
            elif kind == "bytes" and content_type == SERIALIZED_OBJECT:
                content.kind = MessageKind.OBJECT
        if error and isinstance(content, UnreadableContent):
            # A large body is streamed while it is read, so the error may be caused by a lost connection.
            if not content.is_incomplete and not self._context.is_alive():
                raise ConnectionLostError(f"the connection failed while message {message_id} was read: {error}")
            content.reason = error
        return content, count if count is not None and count > 0 else -1

    def _opaque(self, index: int, raw: bytes) -> OpaqueBody:
        body = OpaqueBody(raw)
        body.message, body.vendor = self.reader.messages[index], self._context.vendor
        return body

    def _reply_to(self, index: int) -> str | None:
        try:
            return usable_reply_address(from_java(self._context, self.reader.messages[index].getJMSReplyTo()).route)
        # The reply address is not a usable queue or topic.
        except (jpype.JException, InvalidDestinationError, AttributeError, UnicodeError):
            return None


def _pop_wire_details(properties: dict[str, Any]) -> WireDetails | None:
    content_type, encoding = (str(properties.pop(name, None) or "") for name in (CONTENT_TYPE, CONTENT_ENCODING))
    return WireDetails(content_type=content_type or None, content_encoding=encoding or None) if content_type or encoding else None


def _body(kind: str, body: Any, raw: bytes) -> Any:
    if kind == "map":
        return {name: _value(value) for name, value in body.items()}
    if kind == "stream":
        return [_value(value) for value in body]
    return raw if kind == "bytes" else None


def _value(value: Any) -> Any:
    return _TYPES.get(value[0], str)(value[1]) if type(value) is list else value


def _property(encoded: Any) -> Any:
    """Decode a property. Some providers add byte arrays, which JMS does not allow; they become hexadecimal text."""
    value = _value(encoded)
    return value.hex() if type(value) is bytes else value
