"""The broker's statistics for the destinations of a worker's triggers (OP-3)."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping

from jmsclient.concurrency.queries import CachedQuery
from jmsclient.errors import JmsClientError
from jmsclient.exporters.totals import HasTriggers
from jmsclient.transport.administration import DestinationStatistics

BROKER_TIMEOUT = 2.0
CACHE_TTL = 1.0

Depths = Mapping[str, DestinationStatistics]
"""The broker's statistics for the triggers' destinations, keyed by URI. Destinations without statistics are omitted."""


class DepthQuery:
    """Queries the broker in the background, so that an unresponsive broker cannot make a scrape time out. Thread-safe."""

    def __init__(self, worker: HasTriggers) -> None:
        self._worker = worker
        self._query = CachedQuery(self._read_all, max_age=CACHE_TTL)
        self._latest: dict[str, DestinationStatistics] = {}
        self._answered_at = -math.inf

    def __call__(self) -> Depths:
        """Return the statistics, or none instead of stale values if the query fails or the broker stops answering.

        Reading many destinations can outlast a scrape. Those that the query has not reached yet keep their previous values.
        """
        query = self._query.refresh()
        if query.wait(BROKER_TIMEOUT):
            is_current = query.future.exception() is None
        else:
            is_current = self._answered_at > max(query.started, time.monotonic() - BROKER_TIMEOUT)
        return self._latest.copy() if is_current else {}

    def _read_all(self) -> None:
        triggers = list(self._worker.triggers.values())
        transport = triggers[0].transport if triggers else None
        if transport is None or not (transport.capabilities.administration or transport.capabilities.depth_inquiry):
            self._latest.clear()
            return
        administration = transport.administration() if transport.capabilities.administration else None
        destinations = {str(destination): destination for trigger in triggers for destination in trigger.declaration.destinations}
        self._latest = {uri: statistics for uri, statistics in self._latest.items() if uri in destinations}
        for uri, destination in destinations.items():
            try:
                found = (
                    transport.queue_depth(destination, None) if administration is None else administration.statistics(destination)
                )
            except JmsClientError:  # for example, the user lacks permission to read this destination's statistics
                found = None
            if found is None:
                self._latest.pop(uri, None)
            else:
                self._latest[uri], self._answered_at = found, time.monotonic()
