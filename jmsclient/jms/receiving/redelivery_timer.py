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
        self._entries: list[tuple[Sequence[Arrival], Callable[[], object]]] = []
        self._ended = False

    def __len__(self) -> int:
        return sum(len(arrivals) for arrivals, _ in self._entries)

    def hold(self, delay: float, arrivals: Sequence[Arrival], release: Callable[[], object]) -> None:
        """Hold these, and have `release` called when `delay` seconds are over, or `end` is called; at once, if it was."""
        if not arrivals:
            return
        if self._ended:
            release()
            return
        entry = (arrivals, release)
        self._held_back.update((id(arrival), arrival) for arrival in arrivals)
        self._entries.append(entry)
        self._background.post_at(self._clock.monotonic() + delay, lambda: self._release(entry))

    def close(self) -> None:
        """The consumer is being closed: everything goes back now, oldest first, and nothing waits from here on."""
        self._ended = True
        for entry in tuple(self._entries):
            self._release(entry)

    def _release(self, entry: tuple[Sequence[Arrival], Callable[[], object]]) -> None:
        if not any(other is entry for other in self._entries):
            return  # its delay ended before its time
        self._entries = [other for other in self._entries if other is not entry]
        arrivals, release = entry
        release()
        for arrival in arrivals:
            del self._held_back[id(arrival)]


def retry_if_connected(session: TransportSession, arrivals: Sequence[Arrival]) -> None:
    """Give these back as counted attempts, but for those whose link was lost meanwhile: the provider has them back already."""
    settle_by_receiver([arrival for arrival in arrivals if session.serves(arrival.receiver)], RETRY)
