"""Redelivers a message whose listener raised, with a delay that grows from the second failure on.

Each attempt increments the delivery count. If the broker cannot delay the message, the client holds it unsettled. Such messages may
fill at most half of the prefetch window. With a window of one, queue order is kept: the following messages wait until the failed
message is released, and are released after it.

Rules IF-12, IF-16, RA-15, TR-67.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from jmsclient.jms.receiving.consumer_feed import ConsumerFeed
from jmsclient.jms.receiving.redelivery_timer import retry_if_connected
from jmsclient.transport.contract import RETRY, Arrival, Outcome, Verb


class ListenerRedelivery:
    """Releases the failed messages of one listener. The public methods run on the dispatcher, and the others in the background.

    `limit_hold_time` and `update_delivery` are the session's methods, which `ConsumerOwner` describes.
    """

    def __init__(self, feed: ConsumerFeed, limit_hold_time: Callable[[float], float], update_delivery: Callable[[], None]) -> None:
        self.paused = False
        """Whether delivery to the listener is paused until a held message is released, or a `pause` ends."""
        self.keeping_order = False
        """Whether fetching is suspended, so that no later message overtakes the message whose redelivery is delayed."""
        self._session = feed.session
        self._intake = feed.intake
        self._timer = feed.redelivery_timer
        self._limit_hold_time = limit_hold_time
        self._update_delivery = update_delivery
        self._held = 0

    def retry(self, arrival: Arrival, delay: float, *, hold: bool = False) -> None:
        """Have a message redelivered after `delay` seconds, or at once if its consumer is closing.

        With `hold`, the client holds the message even if the broker could delay it. That limits how many messages fail at a time.
        """
        keep_order = self._intake.buffer.window <= 1
        client_delays = delay and (hold or not self._session.context.capabilities.delayed_release)
        if keep_order or client_delays:
            self._session.background.call(lambda: self._hold(arrival, delay, keep_order=keep_order))
        else:
            self._intake.settle((arrival,), Outcome(verb=Verb.RETRY, back_off=delay) if delay else RETRY)

    def pause(self, delay: float) -> None:
        """Call the listener no earlier than in `delay` seconds, because a rollback has returned its message at once."""
        if delay:
            self.paused = True
            self._session.background.post_at(self._session.clock.monotonic() + delay, self._resume)

    def _resume(self) -> None:
        self.paused = False
        self._session.wakeup.wake()

    def _hold(self, arrival: Arrival, delay: float, *, keep_order: bool) -> None:
        if keep_order:
            self.keeping_order = True
            self._intake.stop_and_drain(self._session.request_deadline())
        self._held += 1
        self.paused = keep_order or self._held >= max(1, self._intake.buffer.window // 2)
        if delay:
            self._timer.hold(self._limit_hold_time(delay), (arrival,), partial(self._release, arrival))
        else:
            self._release(arrival)

    def _release(self, arrival: Arrival) -> None:
        retry_if_connected(self._session.transport_session, (arrival,))
        self._held -= 1
        self.paused = False
        if self.keeping_order:
            self._intake.release_buffered()
            self._session.wait_for_requeue()
            self.keeping_order = False
            self._update_delivery()
        self._session.wakeup.wake()
