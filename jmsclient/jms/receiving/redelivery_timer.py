"""Holds a consumer's messages unsettled during a redelivery delay, for brokers that cannot delay redelivery themselves.

When the delay ends, a message is released as a counted attempt, and the broker redelivers it to any consumer. Closing the consumer
ends the delay early. So does a lost connection, because the broker then requeues the message.

The timer does not refer to the consumer, so the consumer can be collected while messages are held. Only the background executor
changes the timer. Rules IF-14, RA-15, TR-67.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

from jmsclient.clock import Clock
from jmsclient.jms.core.background_executor import BackgroundExecutor
from jmsclient.jms.receiving.acknowledgement import settle_by_receiver
from jmsclient.transport.contract import RETRY, Arrival, TransportSession

HeldBack: TypeAlias = dict[int, Arrival]
"""The messages that all consumers of one session hold for delayed redelivery, keyed by `id()`. Acknowledging them has no effect."""


class RedeliveryTimer:
    """Holds one consumer's messages until their delay ends. `held_back` belongs to the session, and any thread may read it."""

    def __init__(self, held_back: HeldBack, background: BackgroundExecutor, clock: Clock) -> None:
        self._held_back = held_back
        self._background = background
        self._clock = clock
        self._entries: list[tuple[Sequence[Arrival], Callable[[], object]]] = []
        self._ended = False

    def __len__(self) -> int:
        return sum(len(arrivals) for arrivals, _ in self._entries)

    def hold(self, delay: float, arrivals: Sequence[Arrival], release: Callable[[], object]) -> None:
        """Hold messages, and call `release` after `delay` seconds or when the timer is closed. A closed timer calls it at once."""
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
        """Release all held messages now, oldest first, and hold no more. The consumer calls this when it closes."""
        self._ended = True
        for entry in tuple(self._entries):
            self._release(entry)

    def _release(self, entry: tuple[Sequence[Arrival], Callable[[], object]]) -> None:
        if not any(other is entry for other in self._entries):
            return  # `close` has already released this entry
        self._entries = [other for other in self._entries if other is not entry]
        arrivals, release = entry
        release()
        for arrival in arrivals:
            del self._held_back[id(arrival)]


def retry_if_connected(session: TransportSession, arrivals: Sequence[Arrival]) -> None:
    """Release messages and increment their delivery counts.

    Messages whose connection was lost are skipped, because the broker has already requeued them.
    """
    settle_by_receiver([arrival for arrival in arrivals if session.serves(arrival.receiver)], RETRY)
