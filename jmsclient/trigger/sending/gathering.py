"""Lets the handlers that a batch of sends has freed join the next batch.

If every handler waits for one destination, the freed ones just miss the next batch, so each call waits for two batches. Waiting for
them pays only if they return sooner than a batch takes. The next batch therefore waits only if they did so the last time.
"""

from __future__ import annotations

import math

MAX_WAIT = 0.1
"""Seconds that a batch waits at most, however long the previous one took."""


class Gathering:
    """Tracks the calls that are expected for one destination. The send queue's lock guards it.

    `places` is the number of calls that the trigger can run at once. With the default, no batch ever waits.
    """

    def __init__(self, places: float = math.inf) -> None:
        self._places = places
        self._route: str | None = None
        self._missing = 0
        self._until = 0.0
        self._were_quick = False

    def on_sent(self, route: str, *, freed: int, waiting: int, began_at: float, now: float) -> None:
        """Expect the next calls of the handlers that a batch has freed, if no other handler is at work."""
        self._were_quick = route == self._route and not self._missing
        self._route = route if freed + waiting >= self._places else None
        self._missing = freed
        self._until = now + min(now - began_at, MAX_WAIT)

    def on_call(self, route: str, now: float) -> None:
        """Count a new call. One for another destination shows that a freed handler will not join the batch."""
        if route != self._route:
            self.cancel()
        elif self._missing and now < self._until:
            self._missing -= 1

    def cancel(self) -> None:
        self._route = None

    def ends_at(self, route: str) -> float:
        """Return the time until which the route's next batch waits, which is in the past if it does not wait."""
        return self._until if route == self._route and self._missing and self._were_quick else -math.inf
