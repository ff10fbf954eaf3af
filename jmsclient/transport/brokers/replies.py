"""Keeps a reply from creating its queue, and drops a reply whose requester has gone.

Any sender can write a reply address, so a backend that declares missing queues must be able to tell a reply from another send. The
mark is a property of the destination, which an outbox or a parked message therefore stores. Rules: TR-78.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from jmsclient.destination import Destination, Queue, Topic, display_name
from jmsclient.errors import InvalidDestinationError, JmsClientError
from jmsclient.events import emit
from jmsclient.transport.capabilities import Capabilities

TEMPORARY_REFUSAL_TIMEOUT: Final = 3.0
"""Seconds for which an unexplained refusal by a temporary destination is retried. Its requester has probably gone."""
_TEMPORARY_NOTE: Final = "The destination is temporary, so its owner may have closed it."
_MARK: Final = ("reply", "yes")
_IBM_MQ_MARK: Final = ("putAsyncAllowed", "0")
"""The mark on IBM MQ, as outbox rows store it. It changes nothing, because every send has it."""
_IBM_MQ_DYNAMIC_PREFIXES: Final = ("AMQ.", "CSQ.")
"""IBM's default prefixes for dynamic queues. Another program's temporary queue can be recognised only by its name."""


class TemporaryQueueGoneError(InvalidDestinationError):
    """A temporary queue or topic was deleted, or its connection has ended."""


def reply_destination(destination: Destination, capabilities: Capabilities) -> Destination:
    """Return the destination to which a reply is sent, with the mark if the backend reads it."""
    if capabilities.marks_replies and type(destination) in (Queue, Topic):
        return replace(destination, properties=(*destination.properties, _MARK))
    is_dynamic = type(destination) is Queue and destination.name.startswith(_IBM_MQ_DYNAMIC_PREFIXES)
    if capabilities.reply_rule == "ibm_mq" and (is_dynamic or has_ccsid(destination)):
        return replace(destination, properties=(*destination.properties, _IBM_MQ_MARK))
    return destination


def is_reply_queue(destination: Destination) -> bool:
    """Return whether `reply_destination` has marked the destination."""
    return _MARK in destination.properties


def is_dynamic_reply_queue(destination: Destination) -> bool:
    """Return whether `reply_destination` has marked the destination as a dynamic queue of IBM MQ."""
    return _IBM_MQ_MARK in destination.properties and destination.name.startswith(_IBM_MQ_DYNAMIC_PREFIXES)


def has_ccsid(destination: Destination) -> bool:
    """Return whether a destination asks IBM MQ for a character set."""
    return any(name == "CCSID" for name, _ in destination.properties)


def is_reply_with_ccsid(destination: Destination) -> bool:
    """Return whether `reply_destination` has marked a destination that asks for a character set."""
    return _IBM_MQ_MARK in destination.properties and has_ccsid(destination)


def vendor_properties(destination: Destination) -> list[tuple[str, str]]:
    """Return the properties without the mark. A worker with another backend may have stored it in a shared outbox."""
    return [pair for pair in destination.properties if pair != _MARK]


def note_temporary(error: JmsClientError) -> None:
    """Record that the error is from a send to a temporary destination. An attribute keeps the class, which applications catch."""
    if not concerns_temporary(error):
        vars(error)["concerns_temporary"] = True
        error.add_note(_TEMPORARY_NOTE)


def concerns_temporary(error: BaseException | None) -> bool:
    """Return whether `note_temporary` was called for the error or one of its causes."""
    return error is not None and (getattr(error, "concerns_temporary", False) or concerns_temporary(error.__cause__))


@contextmanager
def dropping_late_replies(destination: Destination) -> Iterator[None]:
    """Log and suppress the error of a send to a temporary queue that has gone, because nobody can ever receive from it."""
    try:
        yield
    except JmsClientError as error:
        if not isinstance(error, TemporaryQueueGoneError) and not isinstance(error.__cause__, TemporaryQueueGoneError):
            raise
        text = f"a reply to {display_name(destination)} is dropped, because its requester has closed that temporary queue"
        emit("trigger", "reply_dropped", text, level=logging.WARNING, destination=destination.address)
