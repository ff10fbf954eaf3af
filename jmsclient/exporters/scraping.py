"""A worker's figures in the text format of Prometheus, read when somebody scrapes them: nothing is paid a message.

Among them is what the application has registered with prometheus-client itself, and what that tells of the process. Needs the
package prometheus-client. It must not know who serves the text. Source: the conventions of Prometheus; rules TR-65 and OP-3.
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
"""What the broker tells of the triggers' destinations, by URI; those that it does not tell of are left out."""


def render_metrics(worker: HasTriggers, *, connected: bool, depths: Depths) -> bytes:
    """The text. May take as long as the application's own collectors do."""
    return generate_latest(_ScrapeCollector(worker, connected=connected, depths=depths))


class _ScrapeCollector(Collector):
    """The worker's families first; what the application has under the same name is left out, for a name may come once."""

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
