"""Tracks a consumer's position in a RabbitMQ stream.

The broker does not store the position, so a receiver passes it to the receiver that replaces it. A subscription also stores it as
text, which earlier and later releases must be able to read.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

from jmsclient.transport.contract import Arrival
from jmsclient_amqp.primitives import text, timestamp, ulong


class LastMessage(NamedTuple):
    """The last message that was received. A new link rereads it to verify that the stream was not created again."""

    offset: int
    delivery_checksum: int
    """The only checksum of an earlier release's position. It also covers the broker's annotations, whose order can change."""
    checksum: int | None = None
    """None if an earlier release has stored the position."""


class Reservation(NamedTuple):
    """The offsets that may have run since the position was saved, and the time until which the history remembers which did."""

    start: int
    stop: int
    expires_at: float


class StreamPosition:
    """A position in a stream. `start` is the destination's offset, and `opened_at` is the wall clock time of the first attach.

    Any thread may call `to_text` and `finish`, and set `reservation`. The other methods run on the I/O thread.
    """

    def __init__(self, start: int | str, opened_at: float) -> None:
        self.start = start
        self.opened_at = opened_at
        self.last: LastMessage | None = None
        self.checksums: dict[int, int] = {}
        """The known checksums of unacknowledged messages, by offset."""
        self._unfinished: dict[int, Arrival | int] = {}
        """For each unacknowledged offset, the current delivery, or else the number of past deliveries."""
        self.reservation: Reservation | None = None
        self._doubted = range(0)  # the offsets that count as delivered, because their reservation has expired

    @classmethod
    def from_text(cls, stored: str) -> StreamPosition:
        """Restore a position from the result of `to_text`."""
        fields = json.loads(stored)
        position = cls(fields["start"], fields["opened_at"])
        position.last = fields["last"] and LastMessage(*fields["last"])._replace(checksum=fields.get("last_checksum"))
        position.checksums = dict(fields.get("checksums", ()))
        position._unfinished = {offset: 0 for first, last in fields["unfinished"] for offset in range(first, last + 1)}
        for first, last, count in fields.get("deliveries", ()):
            position._unfinished.update(dict.fromkeys(range(first, last + 1), count))
        if reserved := fields.get("reserved"):
            position.reservation = Reservation(*reserved)
        return position

    def take_over(self, now: float) -> None:
        """Count the messages that an earlier process has reserved as delivered, unless the history still knows which have run."""
        if self.reservation is not None and now >= self.reservation.expires_at:
            self._doubted = range(self.reservation.start, self.reservation.stop)
        else:
            self.reservation = None

    def to_text(self) -> str:
        """Return the position as JSON, with the unacknowledged offsets and their delivery counts as ranges."""
        # Read `last` first. The receiver adds a message before it advances `last`, so none can be missed.
        last = self.last
        counts = {offset: _deliveries(delivery) for offset, delivery in self._unfinished.copy().items()}
        first = min(counts, default=-1)
        first_checksum = self.checksums.get(first)
        fields = {
            "start": self.start,
            "opened_at": self.opened_at,
            "last": last and last[:2],
            "last_checksum": last and last.checksum,
            "checksums": [] if first_checksum is None else [(first, first_checksum)],
            "unfinished": [run[:2] for run in _ranges(dict.fromkeys(counts, 0))],
            "deliveries": [run for run in _ranges(counts) if run[2]],
            "reserved": self.reservation,
        }
        return json.dumps(fields)

    @property
    def first_needed(self) -> int | None:
        """The offset at which a new link must start, if known."""
        default = self.last.offset if self.last else self.start if isinstance(self.start, int) else None
        return min(self._unfinished.copy(), default=default)

    def is_finished(self, offset: int) -> bool:
        """Return whether the message at `offset` was received and acknowledged."""
        return self.last is not None and offset <= self.last.offset and offset not in self._unfinished

    def deliver(self, offset: int, arrival: Arrival) -> None:
        """Record a delivery of the message at `offset`, and set its delivery count."""
        arrival.delivery_count = max(_deliveries(self._unfinished.get(offset, 0)), offset in self._doubted) + 1
        self._unfinished[offset] = arrival

    def advance(self, message: LastMessage) -> None:
        """Record a message that the broker has sent. Call `deliver` first, unless the message is finished."""
        if self.last is None or message.offset >= self.last.offset:
            self.last = message

    def give_back(self, offset: int, arrival: Arrival, *, counts: bool) -> None:
        """Record that a delivery has ended without an acknowledgement. `counts` is False for a release."""
        self._unfinished[offset] = arrival.delivery_count - 1 + counts

    def finish(self, offset: int) -> None:
        """Record that the message at `offset` was acknowledged."""
        self._unfinished.pop(offset, None)
        self.checksums.pop(offset, None)

    def skip(self, offsets: range) -> int:
        """Give up the messages at `offsets`, which the stream no longer has. Return how many of them were not finished."""
        lost = [offset for offset in self._unfinished.copy() if offset in offsets]
        for offset in lost:
            self.finish(offset)
        return len(lost) + len(range(max(offsets.start, self.last.offset + 1 if self.last else 0), offsets.stop))

    def restart(self, now: float) -> None:
        """Move to the beginning of a stream that was created again."""
        self.start, self.opened_at, self.last = "first", now, None
        self.reservation, self._doubted = None, range(0)
        self._unfinished.clear()
        self.checksums.clear()

    def encoded(self, *, resumed: bool) -> bytes:
        """Return the value of the offset filter for a new link."""
        if (offset := self.first_needed) is not None:
            return ulong(offset)
        if resumed and self.start in ("next", "last"):
            return timestamp(int(self.opened_at * 1000))
        if self.start in ("first", "next", "last"):
            return text(str(self.start))
        return timestamp(int(datetime.fromisoformat(str(self.start)).timestamp() * 1000))


def _deliveries(delivery: Arrival | int) -> int:
    """Return how often the application has been given a message."""
    return delivery if isinstance(delivery, int) else delivery.delivery_count - 1 + delivery.handed_over


def _ranges(values: Mapping[int, int]) -> list[list[int]]:
    """Return `[first, last, value]` for each run of consecutive offsets with the same value."""
    ranges: list[list[int]] = []
    for offset, value in sorted(values.items()):
        if ranges and ranges[-1][1:] == [offset - 1, value]:
            ranges[-1][1] = offset
        else:
            ranges.append([offset, offset, value])
    return ranges
