"""Converts between JMS message ids and the ids in broker listings, which are strings whatever their AMQP type was."""

from __future__ import annotations

from jmsclient_amqp.codec.content import as_message_id


def sent_id(message_id: str) -> str:
    """Return the string that a broker lists for the message with this JMS id."""
    if not message_id.startswith("ID:AMQP_"):
        return message_id
    kind, _, value = message_id.removeprefix("ID:AMQP_").partition(":")
    if kind != "BINARY":
        return value
    return "".join(chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}" for byte in bytes.fromhex(value))


def listed_id(text: str | None) -> str | None:
    """Return the JMS id for an id in a broker listing.

    The listing loses the AMQP type, so every id is treated as a string. `sent_id` still maps the result back to the message.
    """
    return as_message_id(text)
