"""Message ids as brokers list them: as text, whatever type they travelled as. Pure."""

from __future__ import annotations

from jmsclient_amqp.codec.content import as_message_id


def sent_id(message_id: str) -> str:
    """The text that a broker lists for a message with this JMS id."""
    if not message_id.startswith("ID:AMQP_"):
        return message_id
    kind, _, value = message_id.removeprefix("ID:AMQP_").partition(":")
    if kind != "BINARY":
        return value
    return "".join(chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}" for byte in bytes.fromhex(value))


def listed_id(text: str | None) -> str | None:
    """The JMS id of a message that a broker lists so. Where the id was no text, its type is lost: it is shown as a text, and
    `sent_id` leads back to the message all the same."""
    return as_message_id(text)
