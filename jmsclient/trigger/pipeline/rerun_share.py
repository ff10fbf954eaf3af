"""Keeps the worker's own reruns from taking every handler, because their lookups may all be slow.

Requires the pipeline lock. Rules: TR-88.
"""

from __future__ import annotations

from collections.abc import Callable

from jmsclient.history.authors import Author, author_of
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.pipeline.key_order import MayRun
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight


class RerunShare:
    """Leaves half of a lane's handlers to the received messages while any may be waiting."""

    def __init__(self, context: TriggerContext, in_flight: InFlight) -> None:
        self._declaration = context.declaration
        self._intake = context.intake
        self._in_flight = in_flight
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
        # The broker shows that it has no message only by leaving a request unanswered.
        is_idle = not self._intake.buffered and self._intake.buffer.granted > 0
        concurrency = self._declaration.concurrency
        return (concurrency if is_idle else max(1, concurrency // 2)) * self._declaration.batch

    def _running(self) -> int:
        """Return the number of reruns that have a handler or are about to get one."""
        self._admitted = [arrival for arrival in self._admitted if not arrival.settled]
        if not self._admitted:
            return 0
        awaiting_retry = {id(item.arrival) for item in self._in_flight.awaiting_retry.values()}
        return sum(id(arrival) not in awaiting_retry for arrival in self._admitted)


def is_rerun(decided: Arrival) -> bool:
    return author_of(decided.tag.decided_by) is Author.RERUN
