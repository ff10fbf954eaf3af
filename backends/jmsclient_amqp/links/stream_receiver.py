"""A receiver for RabbitMQ streams. A stream ignores outcomes, so released messages are redelivered locally."""

from __future__ import annotations

import logging
from typing import Any, Final, cast
from zlib import crc32

from jmsclient.events import emit
from jmsclient.transport.contract import Arrival, ReceiverSpec, Sink
from jmsclient_amqp.codec.content import AmqpContent
from jmsclient_amqp.connection.context import AmqpContext, LinkSession, SourceQueue
from jmsclient_amqp.engine.delivery_states import ACCEPT, MODIFIED, RELEASED, DeliveryState
from jmsclient_amqp.links.receiver import ResumeState, integer_annotation
from jmsclient_amqp.links.receiver_link import Phase
from jmsclient_amqp.links.redelivering_receiver import RedeliveringReceiver
from jmsclient_amqp.links.stream_position import StreamPosition

_RESUME_TIMEOUT: Final = 5.0
_RECREATED_STREAM_ADVICE: Final = (
    "if the stream was deleted and created again, its first messages are skipped: "
    "restart the consumer, and rename its subscription if it has one"
)


class StreamReceiver(RedeliveringReceiver):
    """A receiver that starts at the destination's offset, or where the previous link stopped.

    It logs a warning if messages may be skipped.
    """

    is_stream = True

    def __init__(self, context: AmqpContext, session: LinkSession, spec: ReceiverSpec, sink: Sink, source: SourceQueue) -> None:
        super().__init__(context, session, spec, sink)
        previous = spec.resume.position if isinstance(spec.resume, ResumeState) else None
        if previous is None and spec.positions is not None and spec.positions.stored:
            previous = StreamPosition.from_text(spec.positions.stored)
        start = spec.destination.offset
        self._position = position = previous or StreamPosition("next" if start is None else start, context.clock.wall())
        self.resume_state = ResumeState(source, position)
        self.link.offset = position.encoded(resumed=previous is not None)
        self._expected_offset = position.first_needed
        self._must_verify_resume = position.last is not None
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
        if self._must_verify_resume:
            self._must_verify_resume, offset = False, self._expected_offset
            self._loop.call_later(_RESUME_TIMEOUT, lambda: self._check_resumed(offset))
        super()._request(count, _)

    def _check_resumed(self, offset: int | None) -> None:
        """Warn if the message at `offset`, which an earlier link received, has not arrived again.

        The stream may have been recreated. The broker reports no error for an offset beyond the end of a stream.
        """
        if self.link.phase is Phase.OPEN and self._expected_offset == offset:
            self._warn(f"does not find offset {offset} again; {_RECREATED_STREAM_ADVICE}")

    def _deliver(self, batch: list[Arrival]) -> None:
        position, deliverable = self._position, []
        for arrival in batch:
            arrival.delivery_count, arrival.count_derived = 1, False
            offset = integer_annotation(arrival, "x-stream-offset")
            if offset is not None:
                checksum = crc32(cast("AmqpContent", arrival.content).encoded())
                self._check_sequence(offset, checksum)
                if position.is_finished(offset):  # an earlier link has acknowledged the message
                    self._apply([arrival], ACCEPT)
                    self._replace_credit()
                    continue
                if previous := position.unfinished.get(offset):
                    arrival.delivery_count = previous.delivery_count + previous.handed_over
                if arrival.settled:
                    position.unfinished.pop(offset, None)
                else:
                    position.unfinished[offset], self._offsets[arrival.tag] = arrival, offset
                if position.last is None or offset > position.last[0]:
                    position.last = offset, checksum
            deliverable.append(arrival)
        if deliverable:
            self._report_position()
            super()._deliver(deliverable)

    def _check_sequence(self, offset: int, checksum: int) -> None:
        position = self._position
        expected, self._expected_offset = self._expected_offset, offset + 1
        if expected is None:
            return
        # The broker's own tracking records also use offsets, so the count is an upper limit. One of them starts each segment.
        starts_segment = position.last is not None and position.last[0] + 1 == expected == offset - 1
        if offset > expected and not starts_segment and (missed := position.skip(range(expected, offset))):
            self._warn(
                f"did not get offsets {expected} to {offset - 1}, missing up to {missed} messages; retention may have removed them"
            )
        if offset < expected or (position.last and position.last[0] == offset and position.last[1] != checksum):
            self._warn(f"found an unexpected message at offset {offset}; {_RECREATED_STREAM_ADVICE}")
            position.start, position.last, position.unfinished = offset, None, {}
            position.opened_at = self._context.clock.wall()

    def position_id(self, arrival: Arrival) -> str | None:
        offset = None if self.spec.positions is None else integer_annotation(arrival, "x-stream-offset")
        # A recreated stream uses the same offsets again, so the time at which this position began is part of the id.
        return None if offset is None else f"{self.spec.destination.address}@{self._position.opened_at:.3f}:{offset}"

    def _report_position(self) -> None:
        if self.spec.positions is not None:
            self.spec.positions.moved(self._position.to_text)

    def _redelivery(self, arrival: Arrival) -> Arrival:
        redelivery = super()._redelivery(arrival)
        if arrival.tag in self._offsets:
            self._position.unfinished[self._offsets[arrival.tag]] = redelivery
        return redelivery

    def _apply(self, arrivals: list[Arrival], state: DeliveryState) -> None:
        for arrival in arrivals:
            if arrival.tag not in self._held:
                continue
            if state.code == MODIFIED:
                arrival.delivery_count += 1
                self._redelivery(arrival)  # record it as unseen, or the next link would count this delivery again
            elif state.code != RELEASED and arrival.tag in self._offsets:
                self._position.unfinished.pop(self._offsets.pop(arrival.tag), None)
        self._report_position()
        super()._apply(arrivals, state)

    def _on_stopped(self) -> None:
        if self.spec.positions is None:
            super()._on_stopped()
        else:  # a subscription that has lost its lease never settles its buffered messages
            self._detach()

    def _warn(self, problem: str) -> None:
        address = self.spec.destination.address
        emit("amqp", "stream_position", f"the consumer of stream {address} {problem}", level=logging.WARNING, destination=address)
