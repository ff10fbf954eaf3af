"""Tracks a consumer's position in a RabbitMQ stream.

The broker does not store the position, so a receiver passes it to the receiver that replaces it. A subscription also stores it as
text, which later releases must be able to read.
"""

from __future__ import annotations

import json
from datetime import datetime

from jmsclient.transport.contract import Arrival
from jmsclient_amqp.primitives import text, timestamp, ulong


class StreamPosition:
    """A position in a stream. `start` is the destination's offset, and `opened_at` is the wall clock time of the first attach.

    The I/O thread changes the position. Any thread may call `to_text`.
    """

    def __init__(self, start: int | str, opened_at: float) -> None:
        self.start = start
        self.opened_at = opened_at
        self.last: tuple[int, int] | None = None
        """The offset and checksum of the last message. A new link rereads it to verify that the stream was not recreated."""
        self.unfinished: dict[int, Arrival | None] = {}
        """The latest delivery of each unacknowledged message, by offset. None stands for a delivery to an earlier process."""

    @classmethod
    def from_text(cls, stored: str) -> StreamPosition:
        """Restore a position from the result of `to_text`."""
        fields = json.loads(stored)
        position = cls(fields["start"], fields["opened_at"])
        position.last = fields["last"] and tuple(fields["last"])
        position.unfinished = {offset: None for first, last in fields["unfinished"] for offset in range(first, last + 1)}
        return position

    def to_text(self) -> str:
        """Return the position as JSON, with the unacknowledged offsets as ranges."""
        # Read `last` first. The receiver adds a message to `unfinished` before it advances `last`, so none can be missed.
        last = self.last
        ranges: list[list[int]] = []
        for offset in sorted(self.unfinished.copy()):
            if ranges and ranges[-1][1] == offset - 1:
                ranges[-1][1] = offset
            else:
                ranges.append([offset, offset])
        return json.dumps({"start": self.start, "opened_at": self.opened_at, "last": last, "unfinished": ranges})

    @property
    def first_needed(self) -> int | None:
        """The offset at which a new link must start, if known."""
        default = self.last[0] if self.last else self.start if isinstance(self.start, int) else None
        return min(self.unfinished.copy(), default=default)

    def is_finished(self, offset: int) -> bool:
        """Return whether the message at `offset` was received and acknowledged."""
        return self.last is not None and offset <= self.last[0] and offset not in self.unfinished

    def skip(self, offsets: range) -> int:
        """Give up the messages at `offsets`, which the stream no longer has. Return how many of them were not finished."""
        kept = {offset: arrival for offset, arrival in self.unfinished.items() if offset not in offsets}
        unread = range(max(offsets.start, self.last[0] + 1 if self.last else 0), offsets.stop)
        count = len(self.unfinished) - len(kept) + len(unread)
        self.unfinished = kept
        return count

    def encoded(self, *, resumed: bool) -> bytes:
        """Return the value of the offset filter for a new link."""
        if (offset := self.first_needed) is not None:
            return ulong(offset)
        if resumed and self.start in ("next", "last"):
            return timestamp(int(self.opened_at * 1000))
        if self.start in ("first", "next", "last"):
            return text(str(self.start))
        return timestamp(int(datetime.fromisoformat(str(self.start)).timestamp() * 1000))
