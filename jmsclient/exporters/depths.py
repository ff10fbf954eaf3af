"""The broker's statistics for the destinations of a worker's triggers (OP-3)."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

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
        self._query = CachedQuery(partial(_query_depths, worker), max_age=CACHE_TTL)

    def __call__(self) -> Depths:
        """Return the statistics. If the query fails or is late, return none instead of stale values."""
        query = self._query.refresh()
        return query.future.result() if query.wait(BROKER_TIMEOUT) and query.future.exception() is None else {}


def _query_depths(worker: HasTriggers) -> Depths:
    triggers = list(worker.triggers.values())
    transport = triggers[0].transport if triggers else None
    if transport is None or not transport.capabilities.administration:
        return {}
    administration = transport.administration()
    destinations = {str(destination): destination for trigger in triggers for destination in trigger.declaration.destinations}
    depths = {}
    for uri, destination in destinations.items():
        with suppress(JmsClientError):  # for example, the user lacks permission to read this destination's statistics
            depths[uri] = administration.statistics(destination)
    return depths
