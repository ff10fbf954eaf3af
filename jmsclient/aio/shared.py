"""The synchronous session and producer as many tasks share them: each call cut into what the loop does at once, and what waits.

Owns only the cut; what is acknowledged and how a message is made is decided in `jmsclient.jms`. Neither half enters the session's
guard, so that a send that waits for room holds up no receive and no acknowledge. Rules IF-41, IF-43; decision 58.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import cast

from jmsclient.aio.polled import PolledConsumer, TracedPolledConsumer
from jmsclient.concurrency.waits import WaitSteps, later, waits
from jmsclient.destination import Destination
from jmsclient.errors import IllegalStateError
from jmsclient.instrumentation import MessageTracer, SendSpan, instruments
from jmsclient.jms.producer import SEND_BATCH, MessageProducer
from jmsclient.jms.receiving.acknowledgement import BY_APPLICATION
from jmsclient.jms.sending.outgoing import SendOptions, contents
from jmsclient.jms.sending.pipelined_send import ids_of
from jmsclient.jms.session import Session
from jmsclient.message import Message, PlainContent
from jmsclient.transport.contract import ACCEPT, Arrival, Receipt

SAME_TIME = 0.001
"""Seconds within which messages get the same time stamp. JMS knows no finer one, and AMQP encodes them at half the cost."""


class SharedProducer(MessageProducer):
    """A producer whose `send` only makes the message and leaves it in `made`; a `transmitter` sends it."""

    made: tuple[SendOptions, PlainContent]
    closing = False
    """No more is taken; what was taken is still sent."""
    _timestamp = 0.0

    def _send(self, sending: SendOptions, made: Sequence[PlainContent]) -> Sequence[Receipt]:
        self._check_open()
        made[0].timestamp = self._shared_time(made[0].timestamp or 0.0)
        self.made = sending, made[0]
        return cast("Sequence[Receipt]", made)  # each says its id

    def _send_traced(self, tracer: MessageTracer, sending: SendOptions, made: Sequence[PlainContent]) -> Sequence[Receipt]:
        return self._send(sending, made)  # the span lasts until the provider answers, so whoever takes `made` begins it

    def make(self, body: object) -> tuple[SendOptions, PlainContent]:
        """What `send(body)` leaves in `made`. Hot path: no keywords are looked at, and the session only once a batch."""
        if self.closing or self.closed or self.destination is None or isinstance(body, Message):
            self.send(body)
            return self.made
        now = self._clock.wall()
        (content,) = contents((body,), self._usual, self._ids, now)
        shared = self._timestamp
        content.timestamp = shared if 0.0 <= now - shared < SAME_TIME else self._shared_time(now)
        return self._usual, content

    def _shared_time(self, now: float) -> float:
        if not 0.0 <= now - self._timestamp < SAME_TIME:
            self._timestamp = now
        return self._timestamp

    def make_parts(self, bodies: Iterator[object], *, traced: bool) -> Iterator[Sequence[PlainContent]]:
        """Make the parts of a `send_many`, each when it is asked for."""
        while part := self._part(islice(bodies, 2 * SEND_BATCH), traced=traced):
            yield part

    def prepare(self, part: Sequence[PlainContent], span: SendSpan | None) -> SendOptions:
        """Check that a part of a `send_many` may be sent now, stamp it and return its options."""
        if self.destination is None:
            raise self._nowhere_error()
        self._check_open()
        self._stamp(part, span)
        return self._usual

    def _check_open(self) -> None:
        self._session.check_open()
        if self.closing:
            raise IllegalStateError("this producer is closed")

    def transmitter(self, destination: Destination) -> Callable[[Sequence[PlainContent]], WaitSteps[list[str]]]:
        """What sends messages and waits for their ids, one call at a time for a destination. Its time counts from now, so
        that time-outs do not add up where it has to wait for its turn."""
        return partial(self._transmit, destination, self._session.request_deadline(), self._clock.deadline(self.send_timeout))

    def _transmit(
        self, destination: Destination, link_deadline: float | None, room_deadline: float | None, made: Sequence[PlainContent]
    ) -> WaitSteps[list[str]]:
        self._session.check_alive()
        if self.closed:
            raise IllegalStateError("this producer is closed")
        sender = self._senders.get(destination.route)
        if sender is None:
            room = self._clock.left(room_deadline)
            yield from later(self._context.transport.ready, link_deadline)
            sender = yield from later(self._open, destination)
            room_deadline = self._clock.deadline(room)  # opening is no wait for room
        receipts = yield from later(sender.send, made, room_deadline=room_deadline, confirm_timeout=self._session.request_timeout)
        return ids_of(receipts)


class SharedSession(Session):
    """A session whose acknowledge is `accept` on the loop, so that it covers nothing that is handed over later, then `confirm`."""

    consumer_type = PolledConsumer
    traced_consumer_type = TracedPolledConsumer
    producer_type = SharedProducer

    def accept(self, arrival: Arrival | None) -> bool:
        """Settle what the acknowledge of this message covers, or (None) that of the session; whether it covers anything."""
        if self.acknowledge_mode not in BY_APPLICATION:
            self.check_alive()
            return False
        if arrival is None or (covered := self._covered_by(arrival)) == "session":
            self.check_open()
            self._settle_all(ACCEPT)
            return True
        if covered == "message":
            if instruments.tracer is not None:
                self._trace([arrival], ACCEPT)
            arrival.receiver.settle((arrival,), ACCEPT)
        return covered == "message"

    @waits
    def confirm(self) -> WaitSteps[None]:
        """Wait until the provider has what was accepted."""
        yield from self._detach_lingering()
        yield from later(self.transport_session.flush, self.request_deadline())

    def commit_in_steps(self) -> WaitSteps[None]:
        """What `commit` does, for a loop."""
        self._check_commit()
        self.check_open()
        yield from later(self._commit)
        yield from self._detach_lingering()

    def rollback_in_steps(self) -> WaitSteps[None]:
        """What `rollback` does, for a loop."""
        if self._needs_rollback():
            self.check_open()
            yield from later(self._rollback)
