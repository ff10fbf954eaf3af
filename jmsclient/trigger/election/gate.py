"""The receiver of an elected lane, whose consumer the election opens, admits and closes.

To the lane's buffer, a consumer that is not admitted looks like a receiver during an outage. An admitted one gets the buffer's
requests and settlements directly. A consumer is closed with its session, because a Java client returns its messages only then.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from jmsclient.buffer.intake import Intake
from jmsclient.errors import IllegalStateError, JmsClientError
from jmsclient.transport.contract import Arrival, Outcome, Receiver, ReceiverSpec, Transport, TransportSession
from jmsclient.transport.receiver import RenewableSink

_SOURCE_ATTRIBUTES = (
    "default_read_ahead",
    "error_destination",
    "lacks_error_destination",
    "may_drop_released",
    "release_counts",
    "redelivery_delay",
    "resume_state",
)
_NO_MESSAGE = "JMSPriority < 0"
"""A selector that matches no message."""


class _NotifyingSink(RenewableSink):
    """Passes deliveries straight to the buffer, and also tells the election of a lost or restored connection."""

    def __init__(self, intake: Intake, on_renewed: Callable[[], None]) -> None:
        self._intake = intake
        self._on_renewed = on_renewed
        self.delivered = intake.delivered
        self.closed = intake.closed
        self.recall = intake.recall

    @property
    def ended(self) -> bool:  # type: ignore[override]
        return self._intake.ended

    def renewed(self) -> None:
        self._intake.renewed()
        self._on_renewed()


class ConsumerGate(Receiver):
    """Owns the lane's session and its consumer. Only the election calls the methods that open or close them.

    `on_change` is called when the connection is lost or restored, and when the lane closes this receiver.
    """

    def __init__(
        self, transport: Transport, session: TransportSession, spec: ReceiverSpec, intake: Intake, on_change: Callable[[], None]
    ) -> None:
        self.is_closed = False
        """Whether the lane has ended, and needs no consumer any more."""
        self.consumer: Receiver | None = None
        self._transport = transport
        self._session: TransportSession | None = session
        self._spec = spec
        self._intake = intake
        self._on_change = on_change
        self._sink = _NotifyingSink(intake, on_change)
        self._admitted: Receiver | None = None  # the backend's receiver, which a reconnect replaces
        self._was_lost_at_close = False
        self._close_error: JmsClientError | None = None
        self.resume_state = spec.resume

    @property
    def is_interrupted(self) -> bool:
        """Whether the consumer is being reopened, after the broker closed it or the connection was lost."""
        return (consumer := self.consumer) is not None and consumer.present is None

    @property
    def has_reconnected(self) -> bool:
        """Whether the admitted consumer has been replaced, so that the broker may still hold messages for it."""
        return self._admitted is not None and self.present is None and not self.is_interrupted

    def session(self, deadline: float | None) -> TransportSession:
        """Return the current session, and open one if there is none."""
        if self._session is None:
            self._session = self._transport.open_session(transacted=False, deadline=deadline)
        return self._session

    def open_consumer(self, deadline: float | None, *, is_trial: bool = False) -> Receiver:
        """Open a consumer without demand, unless one is open. Raises the errors of `TransportSession.open_receiver`.

        A trial only checks the name and the user's rights. It selects no message, because some clients fetch without demand.
        """
        if self.consumer is None:
            spec = replace(self._spec, resume=self.resume_state)
            if is_trial and spec.kind == "queue" and self._transport.capabilities.selectors:
                spec = replace(spec, selector=_NO_MESSAGE)
            self.consumer = self.session(deadline).open_receiver(spec, self._sink, deadline)
            for name in _SOURCE_ATTRIBUTES:
                setattr(self, name, getattr(self.consumer, name))
        return self.consumer

    def end_trial(self, deadline: float | None) -> Receiver:
        """Replace a trial with a real consumer in the same session."""
        trial, self.consumer = self.consumer, None
        if trial is not None:
            trial.close(deadline)
        return self.open_consumer(deadline)

    def admit(self, receiver: Receiver | None) -> None:
        """Let the buffer request messages from `receiver`, the consumer's `present`, until its connection is lost."""
        self._admitted = receiver
        self._intake.renewed()

    def close_consumer(self, deadline: float | None, *, replaces: bool = False) -> bool:
        """Call `close_session` if there is a consumer. An empty session then keeps the lane's place on the connection."""
        if self.consumer is None:
            return True
        has_returned_messages = self.close_session(deadline, replaces=replaces)
        with suppress(JmsClientError):
            self.session(deadline)
        return has_returned_messages

    def close_session(self, deadline: float | None, *, replaces: bool = False) -> bool:
        """Close the consumer with its session. Return whether the broker has its messages back. Raises JmsClientError.

        With `replaces`, another consumer opens first if the broker admits it, so that the queue is never without one.
        """
        is_lost = self._was_lost_at_close if self.is_closed else self.is_interrupted
        session, self._session, self.consumer = self._session, None, None
        self.admit(None)
        if replaces:
            with suppress(JmsClientError):
                self.open_consumer(deadline)
        if session is not None:
            session.close(deadline)
        if self._close_error is not None:
            raise self._close_error
        return not is_lost

    def flush(self, deadline: float | None) -> None:
        """Implement `TransportSession.flush` for the current session."""
        if (session := self._session) is not None:
            with suppress(IllegalStateError):  # the election has just closed that session
                session.flush(deadline)

    # -- Receiver interface -------------------------------------------------------------------------------------------

    @property
    def present(self) -> Receiver | None:
        consumer, admitted = self.consumer, self._admitted
        return admitted if consumer is not None and consumer.present is admitted else None

    def request(self, count: int) -> None:
        if (receiver := self.present) is not None:
            receiver.request(count)

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        for arrival in arrivals:
            arrival.receiver.settle((arrival,), outcome)

    def close(self, deadline: float | None) -> None:
        """Close the session too, because a standby that counts no consumer assumes that its messages have returned."""
        if self.is_closed:
            return
        self._was_lost_at_close = self.is_interrupted
        try:
            if (consumer := self.consumer) is not None:
                consumer.close(deadline)
            if (session := self._session) is not None:
                session.close(deadline)
        except JmsClientError as error:
            self._close_error = error
        finally:
            self.is_closed = True
            self._on_change()
