"""The state that the parts of a session and its consumers share.

Nothing here refers to `SessionCore` or to a consumer. That keeps both out of reference cycles, so they are closed as soon as the
application drops them (RA-25).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from jmsclient.buffer.intake import Intake
from jmsclient.clock import Clock, Duration, Wakeup
from jmsclient.errors import CloseTimeout, JmsClientError, RequestTimeoutError, UnsupportedFeatureError
from jmsclient.jms.core.closing import CLOSE_SLACK
from jmsclient.jms.core.context import Context
from jmsclient.jms.core.session_guard import SessionGuard
from jmsclient.jms.receiving.acknowledgement import UnacknowledgedMessages, checked_mode
from jmsclient.jms.receiving.redelivery_timer import HeldBack
from jmsclient.options import AcknowledgeMode, check_seconds
from jmsclient.transport.contract import Arrival, Receiver


class SessionWakeup(Wakeup):
    """Wakes both a waiting receive and the dispatcher.

    Both wait at once if a listener is set during a receive. If they shared a wakeup, one of them would consume the other's signal.
    """

    __slots__ = ("_receiving", "listener_wakeup")

    def __init__(self, clock: Clock) -> None:
        self._receiving = clock.wakeup()
        self.listener_wakeup: Wakeup | None = None
        """The wakeup of the dispatcher thread or of the `jmsclient.aio` tasks. It is None if the session has neither."""

    def wake(self) -> None:
        self._receiving.wake()
        if self.listener_wakeup is not None:
            self.listener_wakeup.wake()

    def wait(self, timeout: float | None = None) -> bool:
        return self._receiving.wait(timeout)


@dataclass(slots=True)
class OpenTransaction:
    """What a TRANSACTED session has received in one transaction. The session replaces this object when the transaction ends."""

    messages: int = 0
    highest_delivery_count: int = 0
    is_committed: bool = False


class SessionResources:
    """A session's settings, its transport session, and the messages that it has yet to settle."""

    def __init__(self, context: Context, guard: SessionGuard, acknowledge: AcknowledgeMode, redelivery_delay: float) -> None:
        self.context = context
        self.guard = guard
        self.clock = context.clock
        self.background = context.background
        self.request_timeout = context.request_timeout
        self.wakeup = SessionWakeup(context.clock)
        self.acknowledge_mode = checked_mode(acknowledge, transactions=context.capabilities.transactions)
        self.transacted = self.acknowledge_mode is AcknowledgeMode.TRANSACTED
        self.redelivery_delay = redelivery_delay
        self.unacknowledged = UnacknowledgedMessages()
        self.held_back: HeldBack = {}
        """The messages that the client holds until their redelivery delay is over."""
        self.open_transaction = OpenTransaction()
        self.rollback_only = False
        """Whether the transaction must roll back, because a listener raised, or because an interrupted receive may have added a
        message that the application never saw.
        """
        self.lingering: tuple[tuple[Intake, Receiver], ...] = ()
        """The receivers of closed consumers, which stay open for unsettled messages or an open transaction (IF-9)."""
        self.transport_session = context.transport.open_session(transacted=self.transacted, deadline=self.request_deadline())

    @property
    def redelivery_delay(self) -> float:
        """Seconds before messages are redelivered after a recover or rollback."""
        return self._redelivery_delay

    @redelivery_delay.setter
    def redelivery_delay(self, value: Duration) -> None:
        value = check_seconds("redelivery_delay", value)
        if value and self.transacted and not self.context.capabilities.delayed_release:
            raise UnsupportedFeatureError(
                f"redelivery_delay={value!r}: this broker redelivers immediately after a TRANSACTED session rolls back; "
                "leave it at 0 and configure the delay on the broker, or use recover() with another acknowledge mode"
            )
        self._redelivery_delay = value

    def request_deadline(self) -> float | None:
        """Return the monotonic deadline for a request to the broker that starts now."""
        return self.clock.deadline(self.request_timeout)

    def enlist(self, arrival: Arrival) -> None:
        """Record that a message is about to be accepted in the open transaction."""
        self.transport_session.enlist(arrival)
        transaction = self.open_transaction
        transaction.messages += 1
        transaction.highest_delivery_count = max(transaction.highest_delivery_count, arrival.delivery_count)

    def wait_for_requeue(self) -> None:
        """Wait until the broker has requeued the released messages. If messages were requested before that, they could overtake the
        released messages.
        """
        with suppress(JmsClientError):  # Ignore the error, because a failed flush can only affect the order of redelivery.
            self.transport_session.flush(self.request_deadline())

    def close_lingering(self) -> None:
        """Close the receivers of closed consumers that have no unsettled messages left.

        Runs in the background or on the dispatcher. A TRANSACTED session calls this only after its transaction has ended.
        """
        if not self.lingering:
            return
        served_receiver = self.guard.serving
        still_in_use = [
            (intake, receiver)
            for intake, receiver in self.lingering
            if self.unacknowledged.has_unsettled_from(receiver.present) or receiver is served_receiver
        ]
        closable = [pair for pair in self.lingering if pair not in still_in_use]
        self.lingering = tuple(still_in_use)
        for intake, _ in closable:
            intake.close_receiver(self.request_deadline())

    def close_in_background(self, call: Callable[[], object], deadline: float | None) -> None:
        """Run one step of a close in the background (RA-19).

        Raises CloseTimeout if the step has not finished `CLOSE_SLACK` seconds after `deadline`. The step observes the deadline
        itself, but the tasks queued before it may not.
        """
        remaining = self.clock.remaining(deadline)
        try:
            self.background.call(call, None if remaining is None else remaining + CLOSE_SLACK)
        except RequestTimeoutError as error:
            raise CloseTimeout(f"close: {error}; nothing is lost, close it again") from error
