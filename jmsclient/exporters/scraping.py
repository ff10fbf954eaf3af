"""Renders a worker's metrics in the Prometheus text format at each scrape, which adds no cost per message (TR-65, OP-3).

The output includes prometheus-client's default registry, which has the process metrics and those that the application registered.
Needs prometheus-client.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from prometheus_client import REGISTRY, generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from prometheus_client.registry import Collector

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.exporters.prometheus import TriggerCounters
from jmsclient.exporters.totals import HasTriggers
from jmsclient.transport.administration import DestinationStatistics

__all__ = ["CONTENT_TYPE_LATEST", "render_metrics"]

Depths = Mapping[str, DestinationStatistics]
"""The broker's statistics for the triggers' destinations, keyed by URI. Destinations without statistics are omitted."""


def render_metrics(worker: HasTriggers, *, connected: bool, depths: Depths) -> bytes:
    """Return the metrics in the Prometheus text format. This runs the application's collectors, which may be slow."""
    return generate_latest(_ScrapeCollector(worker, connected=connected, depths=depths))


class _ScrapeCollector(Collector):
    """Collects the worker's metrics, then those of the default registry. Names must be unique, so later duplicates are skipped."""

    def __init__(self, worker: HasTriggers, *, connected: bool, depths: Depths) -> None:
        self._worker = worker
        self._connected = connected
        self._depths = depths

    def collect(self) -> Iterable[Metric]:
        names = set()
        for family in self._worker_metrics():
            names.add(family.name)
            yield family
        for family in REGISTRY.collect():
            if family.name not in names:
                yield family

    def _worker_metrics(self) -> Iterable[Metric]:
        yield GaugeMetricFamily("jmsclient_connected", "1 while the worker is connected to its broker", value=self._connected)
        running = GaugeMetricFamily("jmsclient_trigger_running", "1 while the trigger is receiving messages", labels=["trigger"])
        for name, trigger in list(self._worker.triggers.items()):
            running.add_metric([name], trigger.running)
        yield running
        for state, description in (("current", "that are available for delivery"), ("pending", "that are in flight")):
            name = f"jmsclient_destination_messages_{state}"
            family = GaugeMetricFamily(name, f"Messages of a destination {description}", labels=["destination"])
            for destination, statistics in self._depths.items():
                number = getattr(statistics, f"messages_{state}")
                if number is not None:
                    family.add_metric([destination], number)
            yield family
        yield from TriggerCounters(self._worker).collect()


if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
    __all__ += ["scraped"]  # noqa: F822
