"""Requests messages for one consumer, and cancels the request when no caller waits for them. Rules RA-13, IF-17, IF-18."""

from __future__ import annotations

from jmsclient.buffer.intake import Intake
from jmsclient.concurrency.waits import WaitSteps, as_steps, waits
from jmsclient.errors import RequestTimeoutError
from jmsclient.jms.core.session_resources import SessionResources

DRAIN_TIMEOUT = 1.0
"""The maximum extra seconds that a receive with prefetch waits after its timeout, so that the broker can finish a drain."""
MIN_WAIT = 0.05
"""The minimum seconds that a receive waits if the broker cannot confirm that no message is in transit (IF-18)."""


class ConsumerDemand:
    """Controls a consumer's outstanding request for messages."""

    def __init__(self, session: SessionResources, intake: Intake) -> None:
        self.quiesced = False
        """Whether the application has stopped the fetching permanently with `quiesce`."""
        self.confirms_end = False
        """Whether a receive returns nothing only after the broker has answered its drain, even with a prefetch window."""
        self._session = session
        self._intake = intake
        self._buffer = intake.buffer

    def request(self) -> None:
        """Request the prefetch window, or one message if there is no window (IF-17)."""
        if not self._buffer.window:
            self._intake.request_one()
        elif not self.quiesced:
            self._intake.request_window()
            if self._intake.pacer is not None:  # the pacer may allow no prefetch at all
                self._intake.request_one()

    @waits
    def drain(self) -> WaitSteps[None]:
        """Receive the messages that the broker has ready, and cancel the rest of the demand.

        If the consumer has a prefetch window, a message that is still in transit, such as a large one, can be buffered when it
        arrives. So this method then waits only for `DRAIN_TIMEOUT`, and the next receive that has to wait finishes the drain.
        """
        if self.confirms_end or not self._buffer.window:
            yield from as_steps(self.drain_fully)
            return
        session = self._session
        try:
            yield from as_steps(self._intake.end_demand, session.clock.deadline(min(session.request_timeout, DRAIN_TIMEOUT)))
        except RequestTimeoutError:
            pass  # `Intake.demand_unknown` stays set, so the next wait repeats the drain

    @waits
    def drain_fully(self) -> WaitSteps[None]:
        """Drain the receiver, and wait up to the connection's `request_timeout` for the broker. Raises RequestTimeoutError."""
        yield from as_steps(self._intake.end_demand, self._session.request_deadline())

    def wait_time(self, timeout: float | None) -> float | None:
        """Return the seconds that a receive waits: `timeout`, but at least `MIN_WAIT` if the broker cannot drain."""
        too_short = timeout is not None and timeout < MIN_WAIT and self._session.context.capabilities.drain == "no"
        return MIN_WAIT if too_short else timeout
