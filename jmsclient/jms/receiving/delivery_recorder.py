"""Notifies the broker that a message is about to be delivered, so that a crash counts as a delivery (IF-11)."""

from __future__ import annotations

from jmsclient.buffer.intake import Intake
from jmsclient.concurrency.waits import WaitSteps, as_steps
from jmsclient.errors import ConnectionLostError
from jmsclient.transport.contract import Arrival


class DeliveryRecorder:
    """Records the deliveries of one consumer.

    A thread just calls `record`, which may block. An event loop must not block, so it first runs the steps of `announce` while
    the message is still in the buffer. `record` then only reports the result.
    """

    def __init__(self, intake: Intake) -> None:
        self._intake = intake
        self._queue = intake.queue
        self._announced: Arrival | None = None
        self._announcement_error: ConnectionLostError | None = None

    def record(self, arrival: Arrival) -> bool:
        """Record a delivery, and return whether the message may be delivered.

        Return False if the message's connection was lost. The broker then redelivers the message after the reconnect.
        """
        if arrival is self._announced:
            self._announced = None
            if self._announcement_error is not None and not self._intake.drop_lost():
                raise self._announcement_error
            return self._announcement_error is None
        try:
            arrival.receiver.handing_over((arrival,))
        except ConnectionLostError:
            if not self._intake.drop_lost():
                raise
            return False
        return True

    def unannounced(self) -> Arrival | None:
        """Return the first buffered message if it needs `announce`, because `record` would block for it. Otherwise return None."""
        head = self._queue[0] if self._queue else None
        if head is None or not head.receiver.hand_over_waits or head is self._announced:
            return None
        return head if head.persistent and not head.settled and self._intake.records_hand_over else None

    def announce(self, arrival: Arrival) -> WaitSteps[None]:
        """Notify the broker that a buffered message is about to be delivered, so that `record` does not have to block."""
        self.retract()
        self._announcement_error = None
        try:
            yield from as_steps(arrival.receiver.handing_over, (arrival,))
        except ConnectionLostError as error:
            self._announcement_error = error
        else:
            arrival.handed_over = True
        self._announced = arrival

    def retract(self) -> None:
        """Undo `announce`, because no task received the announced message."""
        arrival, self._announced = self._announced, None
        if arrival is not None:
            arrival.handed_over = False
