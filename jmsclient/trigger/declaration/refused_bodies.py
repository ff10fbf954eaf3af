"""Tells the error of a body that was refused before its handler ran from the same error of a running handler (TR-47.4)."""

from __future__ import annotations

from jmsclient.errors import MessageFormatError

_MARK = "_precedes_handler"


def mark_refusal(error: MessageFormatError) -> MessageFormatError:
    """Record that this error has kept a message from its handler, and return the error."""
    vars(error)[_MARK] = True
    return error


def is_refusal(error: BaseException) -> bool:
    """Return whether `mark_refusal` has marked this error."""
    return isinstance(error, MessageFormatError) and _MARK in vars(error)
