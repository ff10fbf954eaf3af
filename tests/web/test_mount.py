"""A worker inside an application has the health checks and metrics of `jmsclient run --http`."""

import re
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from fastapi import FastAPI
from prometheus_client import CollectorRegistry, generate_latest
from starlette.applications import Starlette
from starlette.testclient import TestClient

import jmsclient
from jmsclient.exporters.prometheus import PrometheusExporter
from jmsclient.worker.worker import current_run
from tests.support.waiting import wait_until

TOKEN = "0123456789abcdef"
AUTHORIZATION = {"Authorization": f"Bearer {TOKEN}"}
ALERTS = Path(__file__).parents[2] / "examples/containers/alerts.yml"


@pytest.fixture
def worker():
    worker = jmsclient.Worker(f"embedded:{uuid4().hex}?private=yes", history="memory:")
    worker.trigger("orders", name="book", outbox=True)(lambda: None)
    return worker


def answer(client, path):
    response = client.get(path)
    return response.status_code, response.text.strip()


def series(text):
    return set(re.findall(r"(?m)^(jmsclient_\S+) ", text))


@pytest.mark.rule("OP-1", "OP-2")
@pytest.mark.parametrize("framework", [FastAPI, Starlette])
def test_mounted_probes_follow_the_worker(worker, framework):
    @asynccontextmanager
    async def lifespan(_):
        async with worker:
            yield

    app = framework(lifespan=lifespan)
    app.mount("/health", jmsclient.health(worker))
    assert answer(TestClient(app), "/health/livez") == (200, "alive")
    assert answer(TestClient(app), "/health/readyz") == (503, "disconnected")
    with TestClient(app) as client:
        wait_until(lambda: answer(client, "/health/readyz") == (200, "ready"))
        assert answer(client, "/health/livez") == (200, "alive")
        worker.request_stop()
        wait_until(lambda: answer(client, "/health/livez") == (503, "stopped"))
        assert answer(client, "/health/readyz") == (503, "stopping")


@pytest.mark.rule("OP-2")
def test_readiness_gives_its_reason_only_for_a_token(worker, monkeypatch):
    monkeypatch.setattr(jmsclient.Worker, "connect_failure", "amqp://ada@broker refused")
    client = TestClient(jmsclient.health(worker, tokens={"ada": TOKEN}))
    assert answer(client, "/readyz") == (503, "disconnected")
    assert client.get("/readyz", headers={"Authorization": "Bearer wrong"}).text == "disconnected\n"
    assert client.get("/readyz", headers=AUTHORIZATION).text == "disconnected: amqp://ada@broker refused\n"


@pytest.mark.rule("OP-1")
def test_liveness_fails_after_a_permanent_connection_loss_until_a_restart(worker):
    client = TestClient(jmsclient.health(worker))
    with worker:
        current_run(worker).lost(jmsclient.ConnectionLostError("the attempts are used up"))
        assert answer(client, "/livez") == (503, "stopped")
    with worker:
        assert answer(client, "/livez") == (200, "alive")


@pytest.mark.rule("OP-3")
def test_mounted_metrics_need_a_token(worker, monkeypatch):
    assert TestClient(jmsclient.health(worker)).get("/metrics", headers=AUTHORIZATION).status_code == 401
    monkeypatch.setenv("JMSCLIENT_METRICS_TOKENS", f"prometheus:{TOKEN}")
    client = TestClient(jmsclient.health(worker))
    assert client.get("/metrics").status_code == 401
    assert "jmsclient_connected 0.0" in client.get("/metrics", headers=AUTHORIZATION).text
    with pytest.raises(jmsclient.ConfigurationError, match="16 characters"):
        jmsclient.health(worker, tokens={"prometheus": "short"})


@pytest.mark.rule("OP-3")
def test_exporter_and_route_have_the_same_series_and_serve_every_alert(tmp_path):
    worker = jmsclient.Worker(f"embedded:{uuid4().hex}?private=yes", history=f"sqlite:{tmp_path}/history.db")
    worker.trigger("orders", name="book", outbox=True, ordered=True)(lambda: None)
    registry = CollectorRegistry()
    exporter = PrometheusExporter(registry, worker=worker)
    client = TestClient(jmsclient.health(worker, tokens={"prometheus": TOKEN}))
    with worker:
        worker.triggers["book"].suspend()
        wait_until(lambda: worker.relays["book"].counted and not worker.triggers["book"].running)
        exporter.start()
        try:
            exported = series(generate_latest(registry).decode())
            assert exported == series(client.get("/metrics", headers=AUTHORIZATION).text)
            assert set(re.findall(r"jmsclient_\w+", ALERTS.read_text())) <= {name.partition("{")[0] for name in exported}
            assert registry.get_sample_value("jmsclient_connected") == 1
            assert registry.get_sample_value("jmsclient_trigger_running", {"trigger": "book"}) == 0
            assert registry.get_sample_value("jmsclient_destination_messages_current", {"destination": "queue:///orders"}) == 0
        finally:
            exporter.stop()
