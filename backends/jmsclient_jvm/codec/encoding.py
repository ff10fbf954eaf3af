"""Converts `PlainContent` to Java messages."""

from __future__ import annotations

import re
from array import array
from collections.abc import Callable
from typing import Any

import jpype

from jmsclient.destination import parse_destination
from jmsclient.errors import MessageFormatError
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.conversion import Byte, Float, Int, Short
from jmsclient.message.copies import ORIGINAL_ID
from jmsclient_jvm.codec.content import CONTENT_ENCODING, CONTENT_TYPE, SERIALIZED_OBJECT, OpaqueBody, escape_name, pack_properties
from jmsclient_jvm.codec.destinations import to_java
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.errors import describe
from jmsclient_jvm.profiles.base import Profile

_SURROGATE = re.compile("[\ud800-\udfff]")
_OWN_PREFIX = "JMS_jmsclient_"
_LITERAL_OR_OWN_NAME = re.compile(rf"'[^']*'|(?<![\w$])({_OWN_PREFIX}[\w$]*)")


def encode_message(context: JvmContext, session: Any, content: PlainContent) -> Any:
    """Return the Java message for `content`. Raises MessageFormatError or a Java exception."""
    body, content_type = content.body(), None
    # Reuse the Java message only with the same vendor, because another vendor's client would deserialize the body.
    if isinstance(body, OpaqueBody) and body.vendor == context.vendor:
        message = body.message
        message.clearProperties()
    elif isinstance(body, OpaqueBody) and not body:
        raise MessageFormatError(f"message {content.message_id} is unreadable, so it can be sent only to its own provider")
    else:
        message = _create_message(session, content.kind, body)
        if content.kind is MessageKind.OBJECT:
            content_type = SERIALIZED_OBJECT
    is_copy = ORIGINAL_ID in content.properties()
    for name, value in outgoing_properties(context, content, content_type).items():
        if name.startswith(context.profile.own_properties):
            _set_vendor_property(context.profile, message, name, value, is_copy=is_copy)
        else:
            _set_property(message, name, value)
    if content.correlation_id is not None:
        message.setJMSCorrelationID(java_string(content.correlation_id))
    if content.type is not None:
        message.setJMSType(java_string(content.type))
    if content.reply_to is not None:
        message.setJMSReplyTo(to_java(context, session, parse_destination(content.reply_to)))
    return message


def outgoing_properties(context: JvmContext, content: PlainContent, content_type: str | None = None) -> dict[str, Any]:
    """Return the properties to set, including those that carry the content's type and encoding."""
    properties, wire = dict(content.properties()), content.wire_details()
    if content_type := content_type or (wire.content_type if wire else None) or content.content_type:
        properties[CONTENT_TYPE] = content_type
    if wire and wire.content_encoding:
        properties[CONTENT_ENCODING] = wire.content_encoding
    properties.pop("JMSXDeliveryCount", None)
    return pack_properties(properties, limit) if (limit := context.profile.max_properties) else properties


def property_value(name: str, value: Any) -> Any:
    """Return a property's value in the form to pass to Java."""
    return java_value(Int(value) if name == "JMSXGroupSeq" and type(value) is int else value)


def encode_selector(session: Any, selector: str | None) -> str | None:
    """Return the selector with this library's property names escaped, if the provider needs that. Raises a Java exception."""
    if not selector or _OWN_PREFIX not in selector:
        return selector
    try:
        session.createTextMessage("").setStringProperty(ORIGINAL_ID, "")
    except jpype.JException:
        return _LITERAL_OR_OWN_NAME.sub(lambda match: escape_name(match[1]) if match[1] else match[0], selector)
    return selector


def _create_message(session: Any, kind: MessageKind, body: Any) -> Any:
    if kind is MessageKind.TEXT:
        return session.createTextMessage(java_value(body))
    if kind is MessageKind.MESSAGE:
        return session.createMessage()
    if kind is MessageKind.MAP:
        message = session.createMapMessage()
        for name, value in (body or {}).items():
            (message.setString if value is None else message.setObject)(
                java_string(name), java_value(value)
            )  # OpenMQ refuses null objects
    elif kind is MessageKind.STREAM:
        message = session.createStreamMessage()
        for value in body or ():
            (message.writeString if value is None else message.writeObject)(java_value(value))
    else:  # OBJECT is also sent as bytes, because JMS can build an ObjectMessage only from a deserialized object.
        message = session.createBytesMessage()
        message.writeBytes(bytes(body or b""))
    return message


def _set_property(message: Any, name: str, value: Any) -> None:
    try:
        message.setObjectProperty(name, property_value(name, value))
    except (jpype.JException, UnicodeError):
        if value is not None:  # in JMS, a missing property also reads as null
            message.setObjectProperty(escape_name(name), property_value(name, value))


def _set_vendor_property(profile: Profile, message: Any, name: str, value: Any, *, is_copy: bool) -> None:
    """Set a property that has a meaning to the provider, such as IBM MQ's `JMS_IBM_*` properties.

    If the client refuses the property, the send fails. A copy, such as a dead letter, is sent with the property's name escaped
    instead.
    """
    if value is None:
        return
    try:
        message.setObjectProperty(name, java_value(profile.property_value(name, value)))
    except (jpype.JException, UnicodeError, MessageFormatError) as error:
        if not is_copy:
            reason = describe(error) if isinstance(error, jpype.JException) else error
            raise MessageFormatError(f"the provider refuses property {name!r}: {reason}; correct its name or value") from None
        message.setObjectProperty(escape_name(name), java_value(value))


def java_string(text: str) -> Any:
    """Return a string in a form that can be passed to Java. JPype itself cannot convert unpaired surrogates."""
    if text.isascii() or not _SURROGATE.search(text):
        return text
    units = array("H", text.encode("utf-16", "surrogatepass"))[1:]  # skip the byte order mark
    return jpype.JString(jpype.JInt[:](list(units)), 0, len(units))


_CONVERTERS: tuple[tuple[type, Callable[[Any], Any]], ...] = (
    (str, java_string),
    (bool, jpype.JBoolean),
    (Byte, jpype.JByte),
    (Short, jpype.JShort),
    (Int, jpype.JInt),
    (int, jpype.JLong),
    (Float, jpype.JFloat),
    (float, jpype.JDouble),
)


def java_value(value: Any) -> Any:
    for kind, convert in _CONVERTERS:
        if isinstance(value, kind):
            return convert(value)
    if isinstance(value, bytes):
        return jpype.JByte[:](value)
    if value is not None:
        raise MessageFormatError(f"a JMS message cannot hold a nested {type(value).__name__}; send the body as JSON")
    return None
