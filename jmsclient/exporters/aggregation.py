"""Combines the Prometheus metrics of several processes into those of one worker (OP-7). Needs prometheus-client.

The counts of a process that has exited stay in the sums. Prometheus would treat a decrease as a counter reset, and count the
remaining total a second time. Gauges that the application defines get the process number as a label, because it is not known how to
combine them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

_CUMULATIVE_TYPES = ("counter", "histogram", "summary")
_GAUGE_COMBINERS: dict[str, Callable[[list[float]], float]] = {
    "jmsclient_connected": min,
    "jmsclient_trigger_running": min,
    "jmsclient_suspended": max,
    "jmsclient_destination_": max,  # all processes report the same queue
    "jmsclient_in_doubt_": max,
    "jmsclient_handler_longest": max,
    "jmsclient_history_lost": max,
    "jmsclient_replica_active": max,
    "jmsclient_outbox_": max,
    "jmsclient_standstill": max,
    "jmsclient_buffer_": sum,
}
"""The function that combines the processes' values of each jmsclient gauge, keyed by name prefix."""


class ProcessMetrics(NamedTuple):
    """The metrics of one process, in the Prometheus text format."""

    pid: int
    text: str


class _Series(NamedTuple):
    family: str
    name: str
    labels: tuple[tuple[str, str], ...]


class MetricsAggregator(Collector):
    """Sums the metrics of several processes, and keeps the totals between scrapes. Not thread-safe."""

    def __init__(self) -> None:
        self._descriptions: dict[str, tuple[str, str]] = {}
        """The help text and type of each metric family."""
        self._totals: dict[_Series, float] = defaultdict(float)
        self._last_seen: dict[int, tuple[int, dict[_Series, float]]] = {}
        """For each process number, the latest pid and the last counter values of that process."""
        self._gauges: dict[_Series, list[float]] = defaultdict(list)
        self._processes = self._restarts = 0

    def aggregate(self, responses: Mapping[int, ProcessMetrics], *, restarts: int) -> bytes:
        """Return the combined metrics in the Prometheus text format. `responses` is keyed by process number."""
        self._gauges.clear()
        self._processes, self._restarts = len(responses), restarts
        for number, response in responses.items():
            if number not in self._last_seen or self._last_seen[number][0] != response.pid:
                self._last_seen[number] = response.pid, {}
            for family in text_string_to_metric_families(response.text):
                self._add(number, family)
        return generate_latest(self)

    def _add(self, number: int, family: Metric) -> None:
        self._descriptions[family.name] = family.documentation, family.type
        _, last_values = self._last_seen[number]
        for sample in family.samples:
            series = _Series(family.name, sample.name, tuple(sample.labels.items()))
            if family.type in _CUMULATIVE_TYPES and "quantile" not in sample.labels:
                self._totals[series] += sample.value - last_values.get(series, 0.0)
                last_values[series] = sample.value
            elif family.name.startswith(tuple(_GAUGE_COMBINERS)):
                self._gauges[series].append(sample.value)
            else:
                self._gauges[series._replace(labels=(*series.labels, ("worker_process", str(number))))].append(sample.value)

    def collect(self) -> Iterable[Metric]:
        yield GaugeMetricFamily("jmsclient_processes", "Worker processes that responded", value=self._processes)
        yield CounterMetricFamily("jmsclient_process_restarts", "Worker processes that had to be replaced", value=self._restarts)
        families = {name: Metric(name, *description) for name, description in self._descriptions.items()}
        gauges = {series: _combine_gauge(series.family, values) for series, values in self._gauges.items()}
        for series, value in (self._totals | gauges).items():
            families[series.family].add_sample(series.name, dict(series.labels), value)
        yield from families.values()


def _combine_gauge(family: str, values: list[float]) -> float:
    return next((combine(values) for prefix, combine in _GAUGE_COMBINERS.items() if family.startswith(prefix)), values[0])
