"""Takes one consumer's messages out of its buffer, one at a time, for a receive, a loop, a task or a listener.

An exception from a signal handler must not lose a message. So a message is stored in `pending` before it is popped, and `pending`
is cleared only when the caller has the message. A signal handler can raise after any call or backward jump, but not between plain
assignments, so assignments that belong together have no call between them. After an interruption, the next caller finds the message
in `pending` and puts it back at the head of the buffer.

Rules RA-11, RA-17, RA-22, IF-1, IF-11, IF-39, IF-40, TR-74.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from jmsclient.buffer.intake import Intake
from jmsclient.destination import Destination, display_name
from jmsclient.errors import ConnectionLostError, IllegalStateError
from jmsclient.instrumentation import instruments
from jmsclient.jms.core.session_resources import SessionResources
from jmsclient.jms.receiving.ack_batcher import AckBatcher
from jmsclient.jms.receiving.acknowledgement import MANUAL_ACKNOWLEDGE_MODES
from jmsclient.jms.receiving.consumer_demand import ConsumerDemand
from jmsclient.jms.receiving.delivery_recorder import DeliveryRecorder
from jmsclient.jms.receiving.redelivery_timer import RedeliveryTimer
from jmsclient.message import Message
from jmsclient.options import AcknowledgeMode
from jmsclient.transport.contract import ACCEPT, Arrival, Receiver

SKIP_EXPIRED_TIMEOUT = 0.1
"""The maximum extra seconds that a receive spends skipping expired messages after its timeout."""


class ConsumerFeed:
    """The source of a consumer's messages, which its reader and its listener share."""

    def __init__(
        self,
        session: SessionResources,
        destination: Destination,
        intake: Intake,
        receiver: Receiver,
        acknowledge: Callable[[Message], object],
    ) -> None:
        self.session = session
        self.destination = destination
        self.intake = intake
        self.receiver = receiver
        self.buffer = intake.buffer
        self.queue = intake.queue
        self.closing = False
        self.closed = False
        self.transacted = session.transacted
        self.manual_acknowledge = session.acknowledge_mode in MANUAL_ACKNOWLEDGE_MODES
        self.acknowledge: Callable[[Any], Any] | None = acknowledge if self.manual_acknowledge else None
        """The function behind `message.acknowledge()`. `jmsclient.aio` replaces it and `build_message`."""
        self.build_message = Message.received
        self.traced = instruments.tracer is not None
        """Whether tracing was active when the consumer was created. If not, the consumer skips all tracing code."""
        self.pending: Arrival | None = None
        """The message that is being delivered."""
        self.demand = ConsumerDemand(session, intake)
        self.recorder = DeliveryRecorder(intake)
        self.redelivery_timer = RedeliveryTimer(session.held_back, session.background, session.clock)
        self.batcher: AckBatcher | None = None
        if session.acknowledge_mode is AcknowledgeMode.DUPS_OK:
            self.batcher = AckBatcher(self.buffer.window // 4, session.clock, session.background.post_at)
        self._accepting = False  # whether the acknowledgement of `pending` may already have been sent
        self._delivered_before_transaction = 0

    # -- delivering -------------------------------------------------------------------------------------------------

    def pop(self) -> Arrival | None:
        """Move the next message to `pending` and return it. Return None if the buffer is empty or the message had expired."""
        queue = self.queue
        while True:
            try:
                arrival = queue[0]
                self.pending = arrival
                popped = queue.popleft()
            except IndexError:  # the buffer is empty, or a concurrent close removed the last message before the pop
                self.pending = None
                return None
            if popped is not arrival:
                self.pending = arrival = popped
            if arrival.expires_at is not None and arrival.expires_at <= self.session.clock.wall():
                self.intake.drop_expired(arrival)
                self.pending = None
                if len(queue) <= self.buffer.refill_mark:
                    self.intake.request_window()
                return None
            if arrival.persistent and self.intake.records_hand_over and not arrival.settled and not self.recorder.record(arrival):
                self.pending = None
                continue
            arrival.handed_over = True
            if len(queue) <= self.buffer.refill_mark:
                self.intake.request_window()
            if self.traced:
                self._trace_receive(arrival)
            return arrival

    def _trace_receive(self, arrival: Arrival) -> None:
        """Create the receive span while the message is still pending.

        If the span wrapped `receive` instead, a KeyboardInterrupt during the span's exit would lose a message that is already
        acknowledged.
        """
        tracer = instruments.tracer
        if tracer is not None and self.session.guard.serving is not self.receiver:
            tracer.received(self.session.context.transport.peer, self.destination, arrival)

    def deliver(self, arrival: Arrival) -> Message:
        """Finish delivering the pending message, and acknowledge it unless the mode leaves that to the application."""
        message = self.build_message(arrival.content, arrival.delivery_count, self.acknowledge, arrival)
        if self.manual_acknowledge:
            self.session.unacknowledged.append(arrival)
        elif not arrival.settled:
            self._accepting = True
            if self.transacted:
                self.session.enlist(arrival)
            if self.batcher is None:
                arrival.receiver.accept(arrival)
            else:
                self.accept(arrival)
        self.buffer.delivered += 1
        self._accepting = False
        self.pending = None
        return message

    def restore_pending(self) -> None:
        """Put the message of an interrupted or cancelled delivery back at the head of the buffer (RA-22). Idempotent."""
        arrival = self.pending
        if arrival is None:
            return
        self.session.unacknowledged.undo(arrival)
        if self._accepting:
            if self.transacted:
                self.session.rollback_only = True  # the transaction may hold a message that the application has not seen
            else:  # The acknowledgement may or may not have reached the broker. Send it again, and treat the message as taken.
                arrival.receiver.settle((arrival,), ACCEPT)
                arrival.settled = True
            self._accepting = False
        if not (self.queue and self.queue[0] is arrival):
            arrival.handed_over = False
            self.queue.appendleft(arrival)
        self.pending = None

    # -- settling ---------------------------------------------------------------------------------------------------

    def accept(self, arrival: Arrival) -> None:
        """Acknowledge a message now, or with the next batch in DUPS_OK mode."""
        if self.batcher is None or self.closed:
            arrival.receiver.accept(arrival)
        else:
            self.batcher.add(arrival)

    def flush_acknowledgements(self) -> None:
        """Send the batched acknowledgements and log lost messages, before a wait or a close (IF-39). Any thread may call this."""
        self.intake.losses.flush()
        if self.batcher is not None:
            self.batcher.flush()

    def recover(self, arrival: Arrival | None, delay: float) -> list[Arrival]:
        """Prepare the application's current message for redelivery. Runs in the background.

        Return the message in a list if the session must release it. The broker cannot redeliver a taken message, so a taken message
        returns to the buffer after `delay` seconds instead.
        """
        if arrival is None:
            return []
        if not arrival.settled:
            return [arrival]
        redeliver = partial(self.intake.redeliver_taken, arrival)
        if delay:
            self.redelivery_timer.hold(delay, (arrival,), redeliver)
        else:
            redeliver()
        return []

    @property
    def in_transaction(self) -> bool:
        """Whether the open transaction holds messages of this consumer."""
        return self.transacted and self.buffer.delivered != self._delivered_before_transaction

    def transaction_ended(self) -> None:
        """Record that the transaction has ended, so that `in_transaction` is False until the next delivery."""
        self._delivered_before_transaction = self.buffer.delivered

    def drop_enlisted(self) -> None:
        """Drop buffered messages that an interrupted receive had already added to the transaction.

        That transaction can only roll back, and the rollback redelivers them.
        """
        while self.transacted and self.queue and self.queue[0].settled:
            self.queue.popleft()
            self.buffer.released += 1

    # -- state ------------------------------------------------------------------------------------------------------

    @property
    def starved(self) -> bool:
        """Whether no message is buffered or requested."""
        return not (self.queue or self.buffer.granted)

    def can_expect_messages(self) -> bool:
        """Return whether more messages can arrive. They cannot after a close or a quiesce.

        Raises the error of a connection, session or receiver that has failed or was closed by the broker.
        """
        self.session.guard.check_alive()
        if self.intake.ended:
            if self.closing:  # a waiting receive returns None (IF-27)
                return False
            error = self.intake.closed_error
            raise (
                ConnectionLostError(f"the broker closed the consumer of {display_name(self.destination)}")
                if error is None
                else error
            )
        return not self.demand.quiesced or bool(self.queue)

    def mark_closing(self) -> None:
        """Stop delivering, and make a waiting receive return None. Safe in a signal handler."""
        self.closing = True
        self.session.wakeup.wake()

    def check_open(self) -> None:
        """Raise IllegalStateError if the consumer is closed or closing."""
        if self.closed or self.closing:
            raise self.closed_error()

    def closed_error(self) -> IllegalStateError:
        """Return the error for a call to a closed consumer."""
        return self.session.guard.fork_error() or IllegalStateError(f"the consumer of {display_name(self.destination)} is closed")
