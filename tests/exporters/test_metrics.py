"""Tests the values and labels of the Prometheus and OpenTelemetry metrics. No label may contain a message id."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import CollectorRegistry, generate_latest

from jmsclient import Worker
from jmsclient.events import emit
from jmsclient.exporters.opentelemetry import OpenTelemetryExporter
from jmsclient.exporters.prometheus import PrometheusExporter
from jmsclient.exporters.totals import BUFFER_COUNTERS, COUNTERS
from jmsclient.testing import TestBroker
from jmsclient.worker.worker import config_of
from tests.support.waiting import wait_until


def emit_sample_events() -> None:
    """Emit the events of two completed messages, a duplicate, a suspension and a lost connection."""
    for id_ in ("1", "2"):
        emit("trigger", "new", "", level=logging.DEBUG, trigger="t", id=id_)
        emit("trigger", "completed", "", level=logging.DEBUG, trigger="t", id=id_, outcome="done", seconds=0.25)
        emit("trigger", "acknowledged", "", level=logging.DEBUG, trigger="t", id=id_)
    emit("trigger", "duplicate", "", trigger="t", id="1")
    emit("trigger", "suspended", "", level=logging.WARNING, trigger="t", reason="history_unavailable")
    emit("connection", "lost", "", level=logging.ERROR)


@pytest.fixture
def registry() -> Iterator[CollectorRegistry]:
    registry = CollectorRegistry()
    exporter = PrometheusExporter(registry)
    exporter.start()
    yield registry
    exporter.stop()
    exporter.stop()
    assert generate_latest(registry) == b""


def test_prometheus_counts_by_trigger(registry: CollectorRegistry) -> None:
    emit_sample_events()
    value = registry.get_sample_value
    assert value("jmsclient_decisions_total", {"trigger": "t", "status": "new"}) == 2
    assert value("jmsclient_decisions_total", {"trigger": "t", "status": "duplicate"}) == 1
    assert value("jmsclient_outcomes_total", {"trigger": "t", "outcome": "acknowledged"}) == 2
    assert value("jmsclient_process_seconds_sum", {"trigger": "t"}) == 0.5
    assert value("jmsclient_suspended", {"trigger": "t"}) == 1
    assert value("jmsclient_faults_total", {"area": "connection", "event": "lost"}) == 1
    emit("trigger", "resumed", "", trigger="t")
    assert value("jmsclient_suspended", {"trigger": "t"}) == 0
    assert b'"1"' not in generate_latest(registry)


@pytest.mark.parametrize("end", ["resume", "disable", "stop"])
def test_suspended_gauge_falls_when_the_suspension_ends(registry: CollectorRegistry, end: str) -> None:
    worker = Worker("embedded:suspended-gauge?private=yes", history=None)

    @worker.trigger("orders", name="t")
    def book(order: str) -> None:
        pass

    with worker:
        worker.triggers["t"].suspend()
        wait_until(lambda: registry.get_sample_value("jmsclient_suspended", {"trigger": "t"}) == 1)
        getattr(worker if end == "stop" else worker.triggers["t"], end)()
        wait_until(lambda: registry.get_sample_value("jmsclient_suspended", {"trigger": "t"}) == 0)


@pytest.mark.parametrize("suspended", [False, True])
def test_enabling_ends_a_suspension_unless_the_trigger_keeps_it(registry: CollectorRegistry, suspended: bool) -> None:
    emit_sample_events()
    emit("trigger", "enabled", "", trigger="t", suspended=suspended)
    assert registry.get_sample_value("jmsclient_suspended", {"trigger": "t"}) == suspended


def test_failed_trigger_is_not_suspended(registry: CollectorRegistry) -> None:
    emit_sample_events()
    emit("trigger", "pipeline_failed", "", trigger="t")
    assert registry.get_sample_value("jmsclient_suspended", {"trigger": "t"}) == 0


def test_prometheus_ignores_events_after_stop() -> None:
    registry = CollectorRegistry()
    exporter = PrometheusExporter(registry)
    exporter.start()
    exporter.stop()
    emit_sample_events()
    exporter.start()
    assert registry.get_sample_value("jmsclient_decisions_total", {"trigger": "t", "status": "new"}) is None
    exporter.stop()


def test_opentelemetry_metrics_follow_messaging_conventions() -> None:
    reader = InMemoryMetricReader()
    provider = MeterProvider(metric_readers=[reader])
    exporter = OpenTelemetryExporter(system="activemq", meter_provider=provider)
    exporter.start()
    exporter.start()
    emit_sample_events()
    exporter.stop()
    emit_sample_events()
    metrics = data_points_by_metric(reader)
    provider.shutdown()
    common = {"messaging.system": "activemq", "jmsclient.trigger": "t"}
    process = {**common, "messaging.operation.name": "process"}
    assert sorted(metrics["messaging.client.consumed.messages"], key=str) == [
        ({**process, "messaging.operation.type": "process", "jmsclient.status": "duplicate"}, 1),
        ({**process, "messaging.operation.type": "process", "jmsclient.status": "new"}, 2),
    ]
    assert metrics["messaging.process.duration"] == [({**process, "jmsclient.outcome": "done"}, 0.5)]
    assert metrics["jmsclient.settled"] == [
        ({**common, "messaging.operation.name": "ack", "messaging.operation.type": "settle"}, 2)
    ]
    assert sum(value for _, value in metrics["jmsclient.faults"]) == 2


def run_busy_worker(check: Callable[[Worker], None]) -> None:
    """Process three messages and one duplicate, then call `check` while the worker is still running."""
    worker = Worker(history="memory:")
    worker.trigger("queue:///orders", name="book")(lambda: None)
    with TestBroker() as broker:
        config_of(worker).url = broker.url
        with worker:
            for uuid in ("a", "b", "c", "a"):
                broker.send("queue:///orders", uuid, properties={"uuid": uuid})
            counters = worker.triggers["book"]
            wait_until(lambda: counters.counters["completed"] >= 3 and counters.counters["duplicate"] >= 1)
            check(worker)


@pytest.mark.rule("TR-65", "RA-26")
def test_prometheus_exports_all_trigger_counters_despite_reset() -> None:
    registry = CollectorRegistry()

    def check(worker: Worker) -> None:
        exporter = PrometheusExporter(registry, worker=worker)
        exporter.start()
        try:
            worker.triggers["book"].reset_counters()
            value = registry.get_sample_value
            assert value("jmsclient_trigger_new_total", {"trigger": "book"}) == 3
            assert value("jmsclient_trigger_duplicate_total", {"trigger": "book"}) == 1
            assert value("jmsclient_trigger_store_errors_total", {"trigger": "book"}) == 0
            assert value("jmsclient_trigger_sweeper_removed_total", {"trigger": "book"}) == 0
            assert (value("jmsclient_trigger_store_seconds_total", {"trigger": "book"}) or 0) > 0
            assert value("jmsclient_trigger_resolver_seconds_total", {"trigger": "book"}) == 0
            text = generate_latest(registry).decode()
            assert (
                len(re.findall(r"# TYPE jmsclient_trigger_\w+ counter", text))
                == len(COUNTERS)
                == len(worker.triggers["book"].totals)
            )
            assert value("jmsclient_buffer_fetched_total", {"trigger": "book"}) == 4
            assert value("jmsclient_buffer_buffered", {"trigger": "book"}) == 0
            worker.triggers["book"].disable()
            worker.triggers["book"].enable()  # creates a new buffer, whose counters continue from the old values
            assert value("jmsclient_buffer_fetched_total", {"trigger": "book"}) == 4
            assert text.count("# TYPE jmsclient_buffer_") == len(BUFFER_COUNTERS)
        finally:
            exporter.stop()
        assert generate_latest(registry) == b""

    run_busy_worker(check)


@pytest.mark.rule("TR-65", "RA-26")
def test_opentelemetry_exports_all_trigger_counters_despite_reset() -> None:
    def check(worker: Worker) -> None:
        reader = InMemoryMetricReader()
        provider = MeterProvider(metric_readers=[reader])
        exporter = OpenTelemetryExporter(meter_provider=provider, worker=worker)
        assert not any(name.startswith("jmsclient.trigger.") for name in data_points_by_metric(reader))
        exporter.start()
        worker.triggers["book"].reset_counters()
        metrics = data_points_by_metric(reader)
        exporter.stop()
        trigger_prefixes = (
            "jmsclient.trigger.",
            "jmsclient.buffer.",
            "jmsclient.history.",
            "jmsclient.in_doubt.",
            "jmsclient.handler.",
            "jmsclient.standstill",
        )
        assert data_points_by_metric(reader).keys() == {name for name in metrics if not name.startswith(trigger_prefixes)}
        provider.shutdown()
        assert {name for name in metrics if name.startswith("jmsclient.trigger.")} == {
            f"jmsclient.trigger.{counter}" for counter in COUNTERS
        }
        attributes = {"messaging.system": "jms", "jmsclient.trigger": "book"}
        assert metrics["jmsclient.trigger.new"] == [(attributes, 3)]
        assert metrics["jmsclient.trigger.duplicate"] == [(attributes, 1)]
        assert metrics["jmsclient.trigger.store_time"][0][1] > 0
        assert {name for name in metrics if name.startswith("jmsclient.buffer.")} == {
            f"jmsclient.buffer.{counter}" for counter in BUFFER_COUNTERS
        }
        assert metrics["jmsclient.buffer.fetched"] == [(attributes, 4)]
        assert metrics["jmsclient.buffer.buffered"] == [(attributes, 0)]

    run_busy_worker(check)


def data_points_by_metric(reader: InMemoryMetricReader) -> dict[str, list[tuple[dict[str, object], float]]]:
    """Return the attributes and the sum or value of each data point, keyed by metric name."""
    data = reader.get_metrics_data()
    if data is None or not data.resource_metrics:
        return {}
    return {
        metric.name: [
            (dict(point.attributes or {}), getattr(point, "sum", getattr(point, "value", 0.0))) for point in metric.data.data_points
        ]
        for metric in data.resource_metrics[0].scope_metrics[0].metrics
    }
