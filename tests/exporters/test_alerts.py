"""The gauges, metrics and log records that alerts are built on."""

import re
import threading
from pathlib import Path

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

from jmsclient import Delivery, Retry, TransientError, Worker
from jmsclient.cli.logs import LineFormatter
from jmsclient.errors import HistoryUnavailableError
from jmsclient.exporters import gauges
from jmsclient.exporters.opentelemetry import OpenTelemetryExporter
from jmsclient.exporters.scraping import render_metrics
from jmsclient.history.registry import open_history
from jmsclient.instrumentation import instruments
from jmsclient.testing import Jms, TestBroker
from tests.support.waiting import wait_until

RULES = Path(__file__).parents[2] / "examples/containers/alerts.yml"


def scrape(worker):
    text = render_metrics(worker, connected=True, depths={}).decode()
    return {name: float(value) for name, value in re.findall(r"(?m)^jmsclient_(\w+)\S* (\S+)$", text)}


def test_in_doubt_gauges_report_count_and_oldest_age(tmp_path, monkeypatch):
    def unavailable(_):
        raise HistoryUnavailableError("down")

    monkeypatch.setattr(gauges, "REFRESH_INTERVAL", 0)
    with TestBroker() as broker, open_history(f"sqlite:{tmp_path}/history") as history:
        for trigger in ("book", "other"):
            history.park(trigger, "1", token=history.claim(trigger, "1").token, envelope=b"", reason="timeout")
        worker = Worker(broker.url, history=history)
        worker.trigger("orders", name="book", outbox=True, ordered=True)(lambda: None)
        with worker:
            wait_until(lambda: worker.relays["book"].counted)
            metrics = scrape(worker)
            assert (metrics["in_doubt_messages"], metrics["handler_longest_seconds"]) == (1, 0)
            assert metrics["in_doubt_oldest_seconds"] > 0
            assert set(re.findall(r"jmsclient_(\w+)", RULES.read_text())) <= metrics.keys()
            monkeypatch.setattr(history, "count_parked", unavailable)
            assert "in_doubt_messages" not in scrape(worker)


@pytest.mark.parametrize("history", ["memory:", None])
def test_longest_handler_gauge_reports_running_handler(history):
    started, release = threading.Event(), threading.Event()
    with TestBroker() as broker:
        worker = Worker(broker.url, history=history)

        @worker.trigger("orders")
        def book():
            started.set()
            release.wait(30)

        with worker:
            broker.send("queue:///orders", "tea")
            assert started.wait(30)
            metrics = scrape(worker)
            release.set()
    assert metrics["handler_longest_seconds"] > 0


def run(*bodies):
    worker = Worker(history="memory:")

    @worker.trigger("orders", retry=Retry(1))
    def book(body: str, delivery: Delivery):
        delivery.send("booked", body)
        if body != "good":
            raise TransientError("100% busy") if body == "busy" else KeyError(body)

    with Jms() as jms:
        for body in bodies:
            jms.send("orders", body)
        jms.run(worker)
        assert len(jms.dead_letters) == len(bodies) - bodies.count("good")


def test_failure_log_records_share_template_and_include_exception(caplog):
    run("a", "b", "%s")
    records = [record for record in caplog.records if record.levelname == "ERROR"]
    assert len({record.msg for record in records}) == 1
    assert [record.exc_info[1].args[0] for record in records] == ["a", "b", "%s"]
    assert ["\n" in LineFormatter().format(record) for record in records] == [True, False, False]


def test_opentelemetry_metrics_have_conventional_attributes_and_buckets():
    reader = InMemoryMetricReader()
    exporter = OpenTelemetryExporter(meter_provider=MeterProvider(metric_readers=[reader]))
    exporter.start()
    try:
        run("good", "bad", "busy")
    finally:
        exporter.stop()
    assert instruments.tracer is None
    points = {
        metric.name: metric.data.data_points for metric in reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    }
    calls, sends = points["messaging.process.duration"], points["messaging.client.operation.duration"]
    assert {(point.attributes["jmsclient.outcome"], point.attributes.get("error.type"), point.count) for point in calls} == {
        ("done", None, 1),
        ("dead_lettered", "KeyError", 1),
        ("retrying", "TransientError", 1),
        ("dead_lettered", "TransientError", 1),
    }
    assert {(point.explicit_bounds[0], point.explicit_bounds[-1]) for point in (*calls, *sends)} == {(0.005, 10)}
    for name in points:
        if name.startswith("messaging."):
            expected = "booked" if "sent" in name or "operation" in name else "orders"
            assert {point.attributes["messaging.destination.name"] for point in points[name]} == {expected}, name
    assert points["messaging.client.sent.messages"][0].value == 1
