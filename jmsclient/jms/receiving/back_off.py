"""What becomes of a message whose listener raised: it is given back as a counted attempt, and comes again a little later each time.

From the second failure on it waits (`failures.wait_after`): at the provider, where that can delay, else in the client, which holds
it unsettled for that long, and no more than half a window of such messages at once. With a window of one, the order is that of the
queue: what is behind the message waits until it has gone back, and goes back behind it. `give_back` is called on the session's
dispatcher thread; the rest happens in the background. The module must not know what a listener is. Rules IF-12, IF-16,
RA-15, TR-67.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from jmsclient.jms.receiving.redelivery import Redelivery, retry_served
from jmsclient.prefetch.intake import Intake
from jmsclient.transport.contract import RETRY, Arrival, Outcome, Verb

if TYPE_CHECKING:
    from jmsclient.jms.session import Session


class BackOff:
    """Gives back what one consumer's listener failed with, so that it comes again a little later each time."""

    def __init__(self, session: Session, intake: Intake, redelivery: Redelivery) -> None:
        self.pauses = False
        """The consumer hands nothing over for now."""
        self.in_order = False
        """The consumer asks for nothing either: what would come is behind the message that waits."""
        self._session = session
        self._intake = intake
        self._redelivery = redelivery
        self._held = 0

    def give_back(self, arrival: Arrival, wait: float) -> None:
        """Have it come again `wait` seconds later, or at once where its consumer is being closed."""
        in_order = self._intake.buffer.window <= 1
        if in_order or (wait and not self._session.capabilities.delayed_release):
            self._session.background.call(lambda: self._hold(arrival, wait, in_order=in_order))
        else:
            self._intake.settle((arrival,), Outcome(verb=Verb.RETRY, back_off=wait) if wait else RETRY)

    def _hold(self, arrival: Arrival, wait: float, *, in_order: bool) -> None:
        session, buffer = self._session, self._intake.buffer
        if in_order:
            self.in_order = True
            self._intake.call_off(session.request_deadline())
        self._held += 1
        self.pauses = in_order or self._held >= max(1, buffer.window // 2)
        if wait:
            self._redelivery.after(session.longest_hold(wait), (arrival,), partial(self._over, arrival))
        else:
            self._over(arrival)

    def _over(self, arrival: Arrival) -> None:
        retry_served(self._session.transport_session, (arrival,))
        self._held -= 1
        self.pauses = False
        if self.in_order:
            self._intake.release_buffered()
            self._session.await_places()
            self.in_order = False
            self._session.adapt()
        self._session.bell.ring()
