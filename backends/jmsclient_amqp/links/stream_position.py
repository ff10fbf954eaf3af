"""Tracks a consumer's position in a RabbitMQ stream.

The broker does not store the position, so a receiver passes it to the receiver that replaces it after a reconnect.
"""

from __future__ import annotations

from datetime import datetime

from jmsclient.transport.contract import Arrival
from jmsclient_amqp.primitives import text, timestamp, ulong


class StreamPosition:
    """A position in a stream. `start` is the destination's offset, and `opened_at` is the wall clock time of the first attach."""

    def __init__(self, start: int | str, opened_at: float) -> None:
        self.start = start
        self.opened_at = opened_at
        self.next = start if isinstance(start, int) else None
        """The offset after the last received message, if known."""
        self.last: tuple[int, bytes] | None = None
        """The offset and bytes of the last message. A new link rereads that message to verify that the stream was not recreated."""
        self.unfinished: dict[int, Arrival] = {}
        """The latest delivery of each unacknowledged message, by offset."""

    @property
    def first_needed(self) -> int | None:
        """The offset at which a new link must start, if known."""
        return min(self.unfinished.copy(), default=self.last[0] if self.last else self.next)

    def encoded(self, *, resumed: bool) -> bytes:
        """Return the value of the offset filter for a new link."""
        if (offset := self.first_needed) is not None:
            return ulong(offset)
        if resumed and self.start in ("next", "last"):
            return timestamp(int(self.opened_at * 1000))
        if self.start in ("first", "next", "last"):
            return text(str(self.start))
        return timestamp(int(datetime.fromisoformat(str(self.start)).timestamp() * 1000))
