"""Computes `/livez`, `/readyz` and `/metrics` for a worker in this process, without blocking the event loop (OP-1 to OP-3)."""

from __future__ import annotations

from typing import Protocol

from jmsclient.concurrency.queries import CachedQuery, await_result, start_query
from jmsclient.errors import JmsClientError
from jmsclient.exporters.prometheus import WorkerCollector
from jmsclient.exporters.scraping import ScrapeCollector
from jmsclient.worker import Worker
from jmsclient.worker.health import Health
from jmsclient.worker.worker import current_run

HISTORY_TIMEOUT = 0.7
"""Seconds to wait for a history during a readiness check. Health probes often time out after one second."""
SCRAPE_TIMEOUT = 8.0
"""Seconds to wait for the metrics collectors. Prometheus times out after ten seconds."""
CACHE_TTL = 1.0
"""Seconds to cache the result of a history query."""


class HealthSource(Protocol):
    """Provides the health and metrics of a worker that runs in one or more processes."""

    async def liveness(self) -> str:
        """Return the liveness status: "alive", or the literal "stands", which means that the worker is stuck."""

    async def readiness(self) -> str:
        """Return "ready", or a word that describes why the worker is not ready, optionally followed by a colon and details."""

    async def metrics(self) -> str:
        """Return the metrics in the Prometheus text format."""


class WorkerHealthSource:
    """The `HealthSource` of one worker, which need not have started yet.

    Different methods may run on different threads, but each method must always be called from the same thread.
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._health = Health(worker)
        self._histories = CachedQuery(self._health.probe_histories, max_age=CACHE_TTL)
        self._metrics = ScrapeCollector(WorkerCollector(worker))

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
        return self._health.standstill() or self._health.receiver_problem("unreceivable") or "ready"

    async def metrics(self) -> str:
        return (await await_result(start_query(self._metrics.render), SCRAPE_TIMEOUT)).decode()


class HostedHealthSource(WorkerHealthSource):
    """The `HealthSource` of a worker inside an application, whose process keeps running when the worker ends."""

    async def liveness(self) -> str:
        return "stopped" if current_run(self._worker).has_ended else await super().liveness()
