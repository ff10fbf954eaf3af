"""`CloseReport`, the result of closing a consumer."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class CloseReport:
    """The numbers of buffered messages that a consumer's close delivered, released and discarded."""

    delivered: int = 0
    """The number of messages delivered to the listener during the close."""
    released: int = 0
    """The number of messages returned to the broker."""
    discarded: int = 0
    """The number of undelivered messages that were lost, because they were already acknowledged."""
