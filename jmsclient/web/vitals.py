"""What `/livez`, `/readyz` and `/metrics` say about a worker of this process, found out without holding up the event loop.

Must not know of HTTP. Source: rules OP-1 to OP-3.
"""

from __future__ import annotations

from functools import partial
from typing import Protocol

from jmsclient.concurrency.queries import CachedQuery, await_result, start_query
from jmsclient.errors import JmsClientError
from jmsclient.exporters.scraping import render_metrics
from jmsclient.transport.administration import DestinationStatistics
from jmsclient.worker import Worker
from jmsclient.worker.health import Health

HISTORY_TIMEOUT = 0.7
"""Seconds that a history has for its answer: supervisors often wait a second themselves."""
BROKER_TIMEOUT = 2.0
SCRAPE_TIMEOUT = 8.0
"""Seconds that the collectors of the application have; Prometheus gives up after ten."""
CACHE_TTL = 1.0
"""Seconds for which an answer of a history or a broker holds."""


class HealthSource(Protocol):
    """The health and the figures of a worker, in however many processes it runs."""

    async def liveness(self) -> str:
        """`alive` or `stands`."""

    async def readiness(self) -> str:
        """`ready`, or one word for what the worker waits for; a colon and the reason may follow."""

    async def metrics(self) -> str:
        """The figures, in the text format of Prometheus."""


class WorkerHealthSource:
    """The `HealthSource` of one worker, before it starts or while it runs. Each method belongs to one thread."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._health = Health(worker)
        self._histories = CachedQuery(self._health.probe_histories, max_age=CACHE_TTL)
        self._depths = CachedQuery(partial(query_depths, self._health), max_age=CACHE_TTL)

    async def liveness(self) -> str:
        return "stands" if self._health.stuck_triggers() else "alive"

    async def readiness(self) -> str:
        readiness = self._health.readiness()
        if readiness == "disconnected" and (reason := self._worker.connect_failure):
            return f"disconnected: {reason}"
        if readiness != "ready":
            return readiness
        try:
            await self._histories.result(HISTORY_TIMEOUT)
        except (JmsClientError, TimeoutError):
            return self._health.standstill() or "history"
        if standstill := self._health.standstill():
            return standstill
        transport = self._health.transport
        unreceivable = [] if transport is None else transport.unreceivable_messages()
        return f"unreceivable: {unreceivable[0]}" if unreceivable else "ready"

    async def metrics(self) -> str:
        try:
            depths = await self._depths.result(BROKER_TIMEOUT)
        except (JmsClientError, TimeoutError):  # old numbers must not look like new ones
            depths = {}
        connected = self._health.connected
        text = await await_result(
            start_query(partial(render_metrics, self._worker, connected=connected, depths=depths)), SCRAPE_TIMEOUT
        )
        return text.decode()


def query_depths(health: Health) -> dict[str, DestinationStatistics]:
    """What the broker tells of the destinations that the worker's triggers take from. Raises JmsClientError where it cannot be
    asked; one that refuses a single destination keeps no other from being told of."""
    transport = health.transport
    if transport is None or not transport.capabilities.administration:
        return {}
    administration = transport.administration()
    statistics: dict[str, DestinationStatistics] = {}
    for declaration in health.declarations:
        for destination in (declaration.destination,) if declaration.join is None else declaration.join.destinations:
            if str(destination) not in statistics:
                try:
                    statistics[str(destination)] = administration.statistics(destination)
                except JmsClientError:  # no right to ask, for one
                    continue
    return statistics
