"""Keeps the worker's own reruns from taking every handler, because their lookups may all be slow.

Requires the pipeline lock. Rules: TR-88.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from jmsclient.history.authors import Author, author_of
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.pipeline.key_order import MayRun
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight

QUIET_TIME = 1.0
"""The seconds without an arrival after which an empty buffer shows an empty queue, and not only a refill under way."""


class RerunShare:
    """Leaves half of a lane's handlers to the received messages while any may be waiting."""

    def __init__(self, context: TriggerContext, in_flight: InFlight) -> None:
        self._declaration = context.declaration
        self._intake = context.intake
        self._clock = context.clock
        self._in_flight = in_flight
        self._fetched: int | None = None
        self._quiet_at = -math.inf
        self._admitted: list[Arrival] = []

    def take(self, take: Callable[[MayRun], list[Arrival]], may_run: MayRun | None) -> list[Arrival]:
        """Return the decided messages that `take` admits under `may_run` and the share."""
        room = self._limit() - self._running()

        def may_run_within_share(arrival: Arrival) -> bool:
            nonlocal room
            if (is_rerun(arrival) and room <= 0) or not (may_run is None or may_run(arrival)):
                return False
            room -= is_rerun(arrival)
            return True

        arrivals = take(may_run_within_share)
        self._admitted += filter(is_rerun, arrivals)
        return arrivals

    def _limit(self) -> int:
        concurrency = self._declaration.concurrency
        return (concurrency if self._is_queue_empty() else max(1, concurrency // 2)) * self._declaration.batch

    def _is_queue_empty(self) -> bool:
        """Return whether the broker leaves a request for messages unanswered, which is its only sign that it has none."""
        buffer, now = self._intake.buffer, self._clock.monotonic()
        if buffer.fetched != self._fetched or buffer.queue:
            self._fetched, self._quiet_at = buffer.fetched, now + QUIET_TIME
        return buffer.granted > 0 and now >= self._quiet_at

    def _running(self) -> int:
        """Return the number of reruns that have a handler or are about to get one."""
        self._admitted = [arrival for arrival in self._admitted if not arrival.settled]
        if not self._admitted:
            return 0
        awaiting_retry = {id(item.arrival) for item in self._in_flight.awaiting_retry.values()}
        return sum(id(arrival) not in awaiting_retry for arrival in self._admitted)


def is_rerun(decided: Arrival) -> bool:
    return author_of(decided.tag.decided_by) is Author.RERUN
