"""A receiver for RabbitMQ streams. A stream ignores outcomes, so released messages are redelivered locally."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any, Final, cast
from zlib import crc32

from jmsclient.destination import display_name
from jmsclient.events import emit
from jmsclient.transport.contract import Arrival, Outcome, ReceiverSpec, Sink, Verb
from jmsclient_amqp.codec.checksums import bare_message, may_have_checksum
from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.connection.context import AmqpContext, LinkSession, SourceQueue
from jmsclient_amqp.engine.delivery_states import ACCEPT, MODIFIED, RELEASED, DeliveryState
from jmsclient_amqp.links.receiver import ResumeState, integer_annotation
from jmsclient_amqp.links.receiver_link import Phase
from jmsclient_amqp.links.redelivering_receiver import RedeliveringReceiver
from jmsclient_amqp.links.stream_position import LastMessage, Reservation, StreamPosition

_RESUME_TIMEOUT: Final = 5.0


class StreamReceiver(RedeliveringReceiver):
    """A receiver that starts at the destination's offset, or where the previous link stopped.

    It reads a stream that was created again from its beginning, and logs a warning if messages may be skipped.
    """

    is_stream = True

    def __init__(self, context: AmqpContext, session: LinkSession, spec: ReceiverSpec, sink: Sink, source: SourceQueue) -> None:
        super().__init__(context, session, spec, sink)
        previous = spec.resume.position if isinstance(spec.resume, ResumeState) else None
        if previous is None and spec.positions is not None and spec.positions.stored:
            previous = StreamPosition.from_text(spec.positions.stored)
            previous.take_over(context.clock.wall())
        start = spec.destination.offset
        self._position = position = previous or StreamPosition("next" if start is None else start, context.clock.wall())
        self.resume_state = ResumeState(source, position)
        self.link.offset = position.encoded(resumed=previous is not None)
        self._expected_offset = position.first_needed
        self._awaits_known_message = position.last is not None  # whether the link has yet to reread a message of an earlier link
        self._requests = 0
        self._offsets: dict[int, int] = {}  # the stream offset of each delivery, by delivery number
        self._report_position()
        starts_at_end = self._expected_offset is None and position.start in ("next", "last")
        if starts_at_end and previous is not None:
            self._warn(
                "resumes from the time of its first start, which skips messages if this machine's clock is ahead of the broker's"
            )
        elif starts_at_end and spec.positions is None:
            self._warn(
                "starts at the end and skips messages published while it was stopped; "
                "set offset to first, a number or a time, and give a trigger subscription="
            )

    def _request(self, count: int, _: Any) -> None:
        if self._awaits_known_message:
            request = self._requests = self._requests + 1
            # The round trip shows that the silence is not that of a stalled broker or network.
            after_round_trip = self._context.sessions.after_round_trip
            self._loop.call_later(_RESUME_TIMEOUT, lambda: after_round_trip(lambda: self._check_resumed(request)))
        super()._request(count, _)

    def _check_resumed(self, request: int) -> None:
        """Start again if the latest request has not brought a message that an earlier link received.

        The stream is then shorter than it was. The broker reports no error for an offset beyond its end.
        """
        is_waiting = self.link.phase is Phase.OPEN and self.link.endpoint.credit > 0
        if self._awaits_known_message and request == self._requests and is_waiting:
            self._restart(f"does not find offset {self._expected_offset} again", dropped=0)

    def _deliver(self, batch: list[Arrival]) -> None:
        if self.link.phase is Phase.RECYCLING:  # these were in transit when `_restart` closed the link
            self._held.clear()
            return
        position = self._position
        deliverable: list[Arrival] = []
        self._awaits_known_message = False
        for index, arrival in enumerate(batch):
            arrival.delivery_count, arrival.count_derived = 1, False
            offset = integer_annotation(arrival, "x-stream-offset")
            if offset is not None:
                content = cast("AmqpContent", arrival.content)
                checksum = crc32(bare_message(content))
                if self._is_unexpected(offset, content, checksum):
                    self._restart(f"found an unexpected message at offset {offset}", len(deliverable) + len(batch) - index)
                    return
                self._check_gap(offset)
                is_finished = position.is_finished(offset)  # an earlier link has acknowledged the message
                if not is_finished:
                    position.deliver(offset, arrival)
                    position.checksums[offset] = checksum
                    if arrival.settled:
                        position.finish(offset)
                    else:
                        self._offsets[arrival.tag] = offset
                position.advance(LastMessage(offset, crc32(content.encoded()), checksum))
                if is_finished:
                    self._apply([arrival], ACCEPT)
                    self._replace_credit()
                    continue
            deliverable.append(arrival)
        if deliverable:
            self._report_position()
            super()._deliver(deliverable)

    def _is_unexpected(self, offset: int, content: AmqpContent, checksum: int) -> bool:
        """Return whether a message shows that this is not the stream that an earlier link has read."""
        position = self._position
        last = self._position.last
        if last is None:
            return False
        if self._expected_offset is not None and offset < self._expected_offset:
            return True
        if offset != last.offset:
            return position.checksums.get(offset, checksum) != checksum
        return not may_have_checksum(content, last.delivery_checksum) if last.checksum is None else last.checksum != checksum

    def _check_gap(self, offset: int) -> None:
        position = self._position
        expected, self._expected_offset = self._expected_offset, offset + 1
        if expected is None:
            return
        if offset < expected:
            self._warn(f"starts at offset {offset}, because the stream does not reach offset {expected}")
            position.start = offset
        # The broker's own tracking records also use offsets, so the count is an upper limit. One of them starts each segment.
        starts_segment = position.last is not None and position.last.offset + 1 == expected == offset - 1
        if offset > expected and not starts_segment and (missed := position.skip(range(expected, offset))):
            self._warn(
                f"did not get offsets {expected} to {offset - 1}, missing up to {missed} messages; retention may have removed them"
            )

    def _restart(self, evidence: str, dropped: int) -> None:
        """Attach the link again, at the beginning of the stream. `dropped` messages have used credit without being delivered."""
        self._warn(f"{evidence}, so the stream was deleted and created again; it is read from its beginning")
        self._position.restart(self._context.clock.wall())
        self._expected_offset = None
        self._awaits_known_message = False
        for deliveries in (self._held, self._offsets, self._released_locally):
            deliveries.clear()
        self._report_position()
        if self._drain.waiters:
            self._drain.complete()
        else:
            self._credit.pending += self.link.endpoint.credit + dropped
        self.link.offset = self._position.encoded(resumed=True)
        self.link.recycle()
        self._sink.recall()

    def stream_offset(self, arrival: Arrival) -> int | None:
        return self._offsets.get(arrival.tag)

    def reserve(self, offsets: range, expires_at: float) -> None:
        self._position.reservation = Reservation(offsets.start, offsets.stop, expires_at) if offsets else None

    def position_id(self, arrival: Arrival) -> str | None:
        offset = None if self.spec.positions is None else integer_annotation(arrival, "x-stream-offset")
        # A recreated stream uses the same offsets again, so the time at which this position began is part of the id.
        return None if offset is None else f"{self.spec.destination.address}@{self._position.opened_at:.3f}:{offset}"

    def _report_position(self) -> None:
        if self.spec.positions is not None:
            self.spec.positions.moved(self._position.to_text)

    def accept(self, arrival: Arrival) -> None:
        self._finish_early(arrival)
        super().accept(arrival)

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        if outcome.verb is Verb.ACCEPT:
            for arrival in arrivals:
                self._finish_early(arrival)
        super().settle(arrivals, outcome)

    def _finish_early(self, arrival: Arrival) -> None:
        """Move the position on the caller's thread, which may save it before the I/O thread has settled the message."""
        offset = self._offsets.get(arrival.tag)
        if offset is not None and not arrival.settled and self._held.get(arrival.tag) is arrival:
            self._position.finish(offset)

    def _redelivery(self, arrival: Arrival) -> Arrival:
        redelivery = super()._redelivery(arrival)
        if arrival.tag in self._offsets:
            self._position.deliver(self._offsets[arrival.tag], redelivery)
        return redelivery

    def _apply(self, arrivals: list[Arrival], state: DeliveryState) -> None:
        for arrival in arrivals:
            if arrival.tag not in self._held or arrival.tag not in self._offsets:
                continue
            if state.code in (MODIFIED, RELEASED):
                self._position.give_back(self._offsets[arrival.tag], arrival, counts=state.code == MODIFIED)
            else:
                self._position.finish(self._offsets.pop(arrival.tag))
        self._report_position()
        super()._apply(arrivals, state)

    def _on_stopped(self) -> None:
        if self.spec.positions is None:
            super()._on_stopped()
        else:  # a subscription that has lost its lease never settles its buffered messages
            self._detach()

    def _warn(self, problem: str) -> None:
        address = self.spec.destination.address
        text = f"the consumer of stream {display_name(address)} {problem}"
        emit("amqp", "stream_position", text, level=logging.WARNING, destination=address)
