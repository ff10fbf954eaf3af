"""Edits a received message so that it can be sent again. Unedited values keep their bytes, and therefore their AMQP type."""

from __future__ import annotations

from collections.abc import Container, Mapping
from contextlib import suppress
from itertools import chain
from typing import Final

from jmsclient.errors import MessageFormatError
from jmsclient.message import PropertyValue
from jmsclient.message.copy_rules import kept_by_copy
from jmsclient.message.wire import ORIGINAL_EXCHANGE, ORIGINAL_ROUTING_KEY
from jmsclient_amqp.codec.content import BASIC_TYPE, DESTINATION, ENCODED_TEXT, KIND, REPLY_TO
from jmsclient_amqp.codec.sections import ANNOTATIONS, APPLICATION, DATA, HEADER, PROPERTIES, body_start, scan
from jmsclient_amqp.codec.values import as_property, read_each, split_list, split_map
from jmsclient_amqp.primitives import NULL, described, encode_list, encode_map, encode_simple, read, symbol, text

ORIGINAL_USER: Final = "JMS_jmsclient_user_id"
FIELD_PROPERTIES: Final = ("JMSXGroupID", "JMSXGroupSeq", "JMSXUserID", "JMSXDeliveryCount")
"""The JMS properties that AMQP carries outside the application-properties section."""
_BODY_ANNOTATIONS: Final = (KIND, ENCODED_TEXT)
_BASIC_DELIVERY_MODE: Final = "x-basic-delivery-mode"
_HEADER_ANNOTATIONS: Final = (DESTINATION, REPLY_TO, BASIC_TYPE, _BASIC_DELIVERY_MODE, "x-basic-priority")
"""The annotations that duplicate a JMS header or add a detail to it, such as the type of a destination."""
_STRING_CODES: Final = (0xA1, 0xB1)
_MESSAGE_ID = 0
_USER_ID = 1
_TO = 2
_REPLY_TO = 4
_CONTENT_TYPE = 6
_EXPIRY_TIME = 8
_REPLY_TO_GROUP = 12
_FIELD_COUNT = 13


class MessageCopy:
    """The encoded sections of a message, in editable form and without the delivery state.

    The constructor raises MessageFormatError if a section is malformed.
    """

    def __init__(self, raw: bytes) -> None:
        sections = scan(raw)
        self._header = split_list(raw, sections.header)[:3]  # durable, priority, time to live
        self._original_annotations = split_map(raw, sections.annotations)
        self._annotations = kept_by_copy(self._original_annotations)
        self._fields = [*map(_to_standard_utf8, split_list(raw, sections.properties))]
        self._fields += [NULL] * (_FIELD_COUNT - len(self._fields))
        self._properties = {
            name: (_to_standard_utf8(key), _to_standard_utf8(value))
            for name, (key, value) in kept_by_copy(split_map(raw, sections.application)).items()
        }
        self.has_data_body = sections.body_kind == DATA
        self.is_from_jms = KIND in self._original_annotations
        self.body = raw[body_start(raw) :]

    def content_headers(self) -> list[str | None]:
        """Return the content type and the content encoding."""
        return [value if isinstance(value, str) else None for value in read_each(self._fields[_CONTENT_TYPE:_EXPIRY_TIME])]

    def readdress(self, address: str, fallback_id: bytes) -> None:
        """Set the destination and remove the expiry. The encoded `fallback_id` is used if the message has no id."""
        self._fields[_TO] = text(address)
        self._fields[_EXPIRY_TIME] = NULL
        del self._header[2:]
        if self._fields[_MESSAGE_ID] == NULL:
            self._fields[_MESSAGE_ID] = fallback_id

    def set_durable(self, *, is_durable: bool) -> None:
        """Set the header's durable flag, unless it has that value already."""
        if any(read_each(self._header[:1])) != is_durable:
            self._header[:1] = [encode_simple(is_durable)]
            self.remove_annotation(_BASIC_DELIVERY_MODE)

    def annotate(self, name: str, value: bytes, *, only_if_present: bool = False) -> None:
        """Set an annotation to an encoded value."""
        if name in self._annotations or not only_if_present:
            self._annotations[name] = symbol(name), value

    def remove_annotation(self, name: str) -> None:
        """Remove an annotation if the message has it."""
        self._annotations.pop(name, None)

    def set_properties(self, properties: Mapping[str, PropertyValue]) -> None:
        """Make `properties` the application properties.

        A property that the message already has keeps its original value and encoding, unless its name starts with `JMS_jmsclient_`.
        """
        original_properties = self._properties
        self._properties = {
            name: original_properties[name]
            if name in original_properties and not name.startswith("JMS_jmsclient_")
            else (text(name), encode_simple(value))
            for name, value in properties.items()
            if name in original_properties or name not in FIELD_PROPERTIES
        }

    def rabbitmq_reply_to(self) -> str | None:
        """Return the raw reply address if the message came from RabbitMQ 4, and None otherwise.

        On RabbitMQ 4, the format of that address depends on the sender's protocol.
        """
        (address,) = read_each([self._fields[_REPLY_TO]])
        return address if isinstance(address, str) and "x-exchange" in self._original_annotations else None

    def merge_forward(self, raw: bytes, annotations: Container[str], *, same_body: bool, same_reply_to: bool) -> None:
        """Replace the sections with those of a forwarded message. Unchanged property values keep their original encoding.

        Args:
            raw: The newly encoded message to forward.
            annotations: The names of the original annotations to keep.
            same_body: Whether to keep the original body, with its content type and encoding.
            same_reply_to: Whether to keep the original reply address.
        """
        sections = scan(raw)
        self._header = split_list(raw, sections.header)
        fields = split_list(raw, sections.properties)
        fields += [NULL] * (_REPLY_TO_GROUP - len(fields)) + self._fields[_REPLY_TO_GROUP:]
        if same_reply_to:
            fields[_REPLY_TO] = self._fields[_REPLY_TO]
        properties = split_map(raw, sections.application)
        for name, entry in properties.items():
            old = self._properties.get(name, entry)
            if old != entry and encode_simple(as_property(read_each([old[1]])[0])) == entry[1]:
                properties[name] = old
        merged_annotations = {
            name: entry
            for name, entry in self._annotations.items()
            if name in annotations
            and name not in (*_BODY_ANNOTATIONS, *_HEADER_ANNOTATIONS)
            and name not in properties
            and entry[1] != NULL
        }
        merged_annotations |= split_map(raw, sections.annotations)
        if same_body:
            fields[_CONTENT_TYPE:_EXPIRY_TIME] = self._fields[_CONTENT_TYPE:_EXPIRY_TIME]
            merged_annotations = {name: entry for name, entry in merged_annotations.items() if name not in _BODY_ANNOTATIONS}
            merged_annotations |= {name: entry for name, entry in self._annotations.items() if name in _BODY_ANNOTATIONS}
        else:
            self.body = raw[body_start(raw) :]
        self._annotations, self._fields, self._properties = merged_annotations, fields, properties

    def adapt_to_rabbitmq(self) -> None:
        """Move the exchange, routing key and user id into application properties.

        RabbitMQ would overwrite the exchange and routing key, and it refuses a message with another user's id. Null annotations are
        dropped, because RabbitMQ 4.2 accepts them and then fails every AMQP 1.0 session that reads the copy.
        """
        self._annotations = {name: entry for name, entry in self._annotations.items() if entry[1] != NULL}
        exchange, key = (self._original_annotations.get(name, (NULL, NULL))[1] for name in ("x-exchange", "x-routing-key"))
        exchange_name, routing_key, user = read_each([exchange, key, self._fields[_USER_ID]])
        new_properties = {ORIGINAL_EXCHANGE: exchange_name, ORIGINAL_ROUTING_KEY: routing_key} if exchange_name else {}
        if isinstance(user, bytes):
            new_properties[ORIGINAL_USER] = user.decode("utf-8", "replace")
        self._fields[_USER_ID] = NULL
        for name, value in new_properties.items():
            self._properties[name] = text(name), encode_simple(as_property(value))

    def encode(self) -> bytes:
        """Return the complete encoded message."""
        fields = self._fields.copy()
        while fields and fields[-1] == NULL:
            fields.pop()
        return b"".join(
            (
                described(HEADER, encode_list(self._header or [encode_simple(False)])),
                _map_section(ANNOTATIONS, self._annotations),
                described(PROPERTIES, encode_list(fields)) if fields else b"",
                _map_section(APPLICATION, self._properties),
                self.body,
            )
        )


def _to_standard_utf8(encoded: bytes) -> bytes:
    """Convert a string in Java's modified UTF-8 to standard UTF-8. ActiveMQ Classic sends such strings, but cannot read them."""
    if encoded[0] in _STRING_CODES and (b"\xed" in encoded or b"\xc0\x80" in encoded):
        with suppress(MessageFormatError):
            return text(read(encoded, 0)[0])
    return encoded


def _map_section(code: int, entries: dict[str, tuple[bytes, bytes]]) -> bytes:
    return described(code, encode_map([*chain.from_iterable(entries.values())])) if entries else b""
