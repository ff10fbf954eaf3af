"""Stores a handler's unconfirmed outgoing messages inside the parked message that it handled.

The envelope header's field `outgoing` holds them as a list of destination URIs with base64 envelopes. For a join set, the first
member holds them. The field `follows` keeps the order of a batch by naming the parked message whose outgoing messages go first.
"""

from __future__ import annotations

import base64
import json
import struct
from collections.abc import Sequence
from typing import Any

from jmsclient.destination import display_name, parse_destination
from jmsclient.errors import ConfigurationError, IllegalStateError, MessageFormatError
from jmsclient.history.commands import Decide, Entry, State
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.results import ParkedMessage
from jmsclient.jms.sending.outgoing import build_content
from jmsclient.message import Message
from jmsclient.message.envelope import decode, encode
from jmsclient.trigger.declaration.joins import SET_SOURCE
from jmsclient.trigger.state.publication import Outgoing

SEND_AGAIN = "send"
"""The decision that makes a worker send the stored messages and complete the entry, without running the handler."""
_LENGTH_PREFIX = struct.Struct(">I")
_SIGNATURE_BYTES = 3


def with_outgoing(
    envelope: bytes, source: str | None, messages: Sequence[Outgoing], follows: tuple[str, str] | None = None
) -> bytes:
    """Return the parked `envelope` with `messages` stored in it, in place of any earlier outgoing messages.

    `source` is the source of its id. `follows` is the id and source of the parked message whose outgoing messages go first.
    """
    if source == SET_SOURCE:
        first, others = _split(envelope)
        return _with_length_prefix(with_outgoing(first, None, messages)) + others
    header, body = _header_and_body(envelope)
    header["follows"] = follows
    header["outgoing"] = [(str(destination), base64.b64encode(encode(content)).decode()) for destination, content in messages]
    return (
        envelope[:_SIGNATURE_BYTES]
        + _with_length_prefix(json.dumps(header, ensure_ascii=False).encode("utf-8", "surrogatepass"))
        + body
    )


def outgoing_of(parked: ParkedMessage) -> list[Outgoing] | None:
    """Return the outgoing messages stored with a parked message, or None if there are none or they are unreadable."""
    try:
        header, _ = _header_and_body(_split(parked.envelope)[0] if parked.source == SET_SOURCE else parked.envelope)
        return [_restore_message(uri, base64.b64decode(data)) for uri, data in header["outgoing"]]
    except (struct.error, ValueError, KeyError, TypeError, MessageFormatError):
        return None


def predecessor_of(parked: ParkedMessage) -> tuple[str, str] | None:
    """Return the id and source of the parked message whose outgoing messages have to be sent before this one's."""
    if parked.decision != SEND_AGAIN or parked.source == SET_SOURCE:
        return None
    try:
        id_, source = _header_and_body(parked.envelope)[0]["follows"]
    except (struct.error, ValueError, KeyError, TypeError, MessageFormatError):
        return None
    return id_, source


def has_sends_pending(entry: Entry | None) -> bool:
    """Return whether an entry's stored outgoing messages are waiting to be resent, or a live worker is resending them."""
    if entry is None or entry.decision != SEND_AGAIN:
        return False
    return entry.state is State.IN_DOUBT or (entry.state is State.PROCESSING and entry.lease_alive)


def check_can_send_again(parked: ParkedMessage) -> None:
    """Raise IllegalStateError unless outgoing messages are stored with this parked message."""
    if outgoing_of(parked) is None:
        raise IllegalStateError(
            f"message {parked.id!r} is parked as {parked.reason} without outgoing messages; run it again or settle it as done"
        )


def send_again(history: DocumentHistory, parked: ParkedMessage, by: str) -> None:
    """Record the decision to resend the outgoing messages that are stored with a parked message.

    Raises IllegalStateError and HistoryUnavailableError.
    """
    if not by:
        raise ConfigurationError("by='': specify who decides; the name is stored with the message")
    check_can_send_again(parked)
    command = Decide(trigger=parked.trigger, id=parked.id, source=parked.source, token="", decision=SEND_AGAIN, by=by)
    if not history.exchange([command])[0].done:
        raise IllegalStateError(f"message {parked.id!r} of trigger {display_name(parked.trigger)!r} is no longer In Doubt")


def _restore_message(uri: str, envelope: bytes) -> Outgoing:
    """Rebuild a message with its original id and times, so that a consumer can recognize it as a duplicate."""
    destination = parse_destination(uri)
    stored = decode(envelope)
    content = build_content(
        Message.received(stored, 1),
        destination=destination,
        message_id=str(stored.message_id),
        now=stored.header("timestamp"),
        persistent=stored.header("persistent"),
        priority=stored.header("priority"),
    )
    content.expiration, content.delivery_time = stored.header("expiration"), stored.header("delivery_time")
    # Keep the properties that forwarding would drop, because this is the same message.
    content._properties = dict(stored.properties()) or None
    return destination, content


def _header_and_body(envelope: bytes) -> tuple[dict[str, Any], bytes]:
    header, body = _split(envelope[_SIGNATURE_BYTES:])
    try:
        return json.loads(header.decode("utf-8", "surrogatepass")), body
    except RecursionError as error:
        raise MessageFormatError("the header of the parked message is nested too deeply") from error


def _split(data: bytes) -> tuple[bytes, bytes]:
    end = _LENGTH_PREFIX.size + _LENGTH_PREFIX.unpack_from(data)[0]
    return data[_LENGTH_PREFIX.size : end], data[end:]


def _with_length_prefix(data: bytes) -> bytes:
    return _LENGTH_PREFIX.pack(len(data)) + data
