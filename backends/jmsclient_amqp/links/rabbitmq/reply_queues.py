"""Declares the reply queues that a requester names, because the service that replies declares none."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from jmsclient.destination import parse_destination
from jmsclient.errors import ConfigurationError, MessageFormatError, ResourceAllocationError
from jmsclient.message import PlainContent
from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.codec.header import DEFAULT_HEADER
from jmsclient_amqp.codec.sections import scan
from jmsclient_amqp.connection.context import AmqpContext

MAX_REMEMBERED: Final = 1024


def undeclared_reply_queues(context: AmqpContext, messages: Sequence[PlainContent]) -> set[str]:
    """Return the reply addresses that the application has chosen for these messages, and that the connection has not declared."""
    return {
        address
        for message in messages
        if (address := message.reply_to) is not None
        and address not in context.reply_queues
        and not context.product.is_temporary(parse_destination(address))
        and address != _received_reply_to(context, message)
    }


def declare_reply_queues(context: AmqpContext, addresses: set[str], deadline: float | None) -> None:
    """Declare the missing queues. A refusal does not fail the request, because another client may declare the queue."""
    assert context.queues is not None
    if len(context.reply_queues) >= MAX_REMEMBERED:
        context.reply_queues.clear()
    for address in addresses:
        with suppress(ResourceAllocationError):  # the next request tries again, after the resource alarm
            with suppress(ConfigurationError):
                context.queues.declare_for_sender(parse_destination(address), deadline)
            context.reply_queues.add(address)


def _received_reply_to(context: AmqpContext, message: PlainContent) -> object:
    """Return the reply address with which a forwarded or dead-lettered message was received. Any sender can write it."""
    raw = message.wire and message.wire.original
    if not raw:
        return None
    try:
        return AmqpContent(raw, scan(raw), DEFAULT_HEADER, context.product, False, None).header("reply_to")
    except MessageFormatError:
        return message.reply_to
