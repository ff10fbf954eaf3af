"""Messages of one consumer that wait for their redelivery where the provider cannot delay it: the client holds them, unsettled.

When its delay is over, a message is given back to the provider as a counted attempt, and comes again, here or elsewhere. Closing
the consumer ends the delay; a lost link has ended it already, for the provider has the message back. The module must not know the
consumer, which can be collected while something waits here. Changed in the background only. Rules IF-14, RA-15, TR-67.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

from jmsclient.clock import Clock
from jmsclient.jms.core.background_executor import BackgroundExecutor
from jmsclient.jms.receiving.acknowledgement import settle_by_receiver
from jmsclient.transport.contract import RETRY, Arrival, TransportSession

HeldBack: TypeAlias = dict[int, Arrival]
"""The arrivals, by identity, that the client holds back for any consumer of one session. Its old messages acknowledge nothing any
more."""


class RedeliveryTimer:
    """Holds one consumer's messages until their delay is over. `held_back` is the session's, and any thread may read it."""

    def __init__(self, held_back: HeldBack, background: BackgroundExecutor, clock: Clock) -> None:
        self._held_back = held_back
        self._background = background
        self._clock = clock
        self._waiting: list[tuple[Sequence[Arrival], Callable[[], object]]] = []
        self._ended = False

    def __len__(self) -> int:
        return sum(len(arrivals) for arrivals, _ in self._waiting)

    def after(self, delay: float, arrivals: Sequence[Arrival], give_back: Callable[[], object]) -> None:
        """Hold these, and have `give_back` called when `delay` seconds are over, or `end` is called; at once, if it was."""
        if not arrivals:
            return
        if self._ended:
            give_back()
            return
        waits = (arrivals, give_back)
        self._held_back.update((id(arrival), arrival) for arrival in arrivals)
        self._waiting.append(waits)
        self._background.post_at(self._clock.monotonic() + delay, lambda: self._over(waits))

    def end(self) -> None:
        """The consumer is being closed: everything goes back now, oldest first, and nothing waits from here on."""
        self._ended = True
        for waits in tuple(self._waiting):
            self._over(waits)

    def _over(self, waits: tuple[Sequence[Arrival], Callable[[], object]]) -> None:
        if not any(one is waits for one in self._waiting):
            return  # its delay ended before its time
        self._waiting = [one for one in self._waiting if one is not waits]
        arrivals, give_back = waits
        give_back()
        for arrival in arrivals:
            del self._held_back[id(arrival)]


def retry_served(session: TransportSession, arrivals: Sequence[Arrival]) -> None:
    """Give these back as counted attempts, but for those whose link was lost meanwhile: the provider has them back already."""
    settle_by_receiver([arrival for arrival in arrivals if session.serves(arrival.receiver)], RETRY)
