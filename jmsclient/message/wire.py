"""The parts of a message that wire protocols carry and JMS has no header for."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from jmsclient.errors import MessageFormatError
from jmsclient.message.copy_rules import kept_by_copy
from jmsclient.message.text_codec import without_charset

ORIGINAL_EXCHANGE: Final = "JMS_jmsclient_exchange"
ORIGINAL_ROUTING_KEY: Final = "JMS_jmsclient_routing_key"
"""The properties in which a copy, such as a dead letter, stores the exchange and routing key of the original message.

They are needed because RabbitMQ reports only the exchange and routing key with which the copy was sent.
"""


@dataclass(frozen=True, kw_only=True, slots=True)
class WireDetails:
    """The sender's content type and content encoding, and the protocol-specific parts of a received message.

    `original` is the whole encoded AMQP message, from which copies are built. `body_replaced` is set if the body in `original` no
    longer applies. `forwarded` is set if an application sends the message on as a new message. That message has its own headers,
    and uses `original` only to encode its values as the first producer did.

    `java_values` is JSON in which the JVM backend records the values whose Java types Python lacks, so that copies keep the types.
    `non_persistent_reply_to` repeats the reply address if its JMSReplyTo asked for non-persistent replies.
    """

    content_type: str | None = None
    content_encoding: str | None = None
    annotations: Mapping[str, Any] = field(default_factory=dict)
    original: bytes | None = field(default=None, repr=False)
    body_replaced: bool = False
    forwarded: bool = False
    java_values: str | None = field(default=None, repr=False)
    non_persistent_reply_to: str | None = field(default=None, repr=False)

    def for_new_message(self, *, is_text: bool) -> WireDetails | None:
        """Return the details to send when an application forwards the message.

        A text body has already been decoded, so its charset and content encoding are dropped.
        """
        if self.original is None or self.forwarded:
            return self
        content_type = self.content_type if _is_valid(self.content_type) else None
        encoding = self.content_encoding if _is_valid(self.content_encoding) and not is_text else None
        if content_type and is_text:
            content_type = without_charset(content_type) or None
        annotations = kept_by_copy(self.annotations)
        return replace(self, content_type=content_type, content_encoding=encoding, annotations=annotations, forwarded=True)


def wants_non_persistent_reply(wire: WireDetails | None, reply_to: str) -> bool:
    """Return whether a message's reply address asked for non-persistent replies. An application may have replaced that address."""
    return wire is not None and wire.non_persistent_reply_to == reply_to


def check_content_headers(content_type: object, content_encoding: object) -> None:
    """Raise MessageFormatError unless both values are None or valid as a header in every protocol."""
    for name, value in (("content_type", content_type), ("content_encoding", content_encoding)):
        if value is not None and not _is_valid(value):
            raise MessageFormatError(f"{name}={value!r:.80}: expected 1 to 255 printable ASCII characters")


def _is_valid(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) < 256 and value.isascii() and value.isprintable()
