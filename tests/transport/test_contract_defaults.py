"""A third-party backend that keeps the contract's defaults gives a worker that reconnects and dead-letters."""

from importlib.metadata import EntryPoint
from uuid import uuid4

import pytest

from jmsclient import Queue, Worker, connect
from jmsclient.testing import ScriptedBackend
from jmsclient.transport import registry
from jmsclient.transport.contract import Backend, Transport
from tests.support.waiting import TIMEOUT, wait_until


class PluggedBackend(Backend):
    scripted = None

    def connect(self, endpoint, listener, *, deadline):
        transport = self.scripted.connect(endpoint, listener, deadline=deadline)
        transport.error_destination = Transport.error_destination
        return transport


@pytest.fixture(autouse=True)
def entry_points(monkeypatch):
    group = "jmsclient.backends"
    plugged = [EntryPoint(name, f"{__name__}:PluggedBackend", group) for name in ("plugged", "rediss")]
    installed = [*registry.entry_points(group=group), *plugged]
    monkeypatch.setattr(registry, "entry_points", lambda *, group: installed)
    monkeypatch.setattr(registry, "_registered", {})


def failing_worker(url):
    worker = Worker(url, history=None)

    @worker.trigger("orders")
    def book(order: str):
        raise KeyError(order)

    return worker


@pytest.mark.parametrize("url", ["plugged://host", "plugged:name", "plugged:", "rediss://host"])
def test_backend_reconnects_unless_it_or_the_url_says_otherwise(url, monkeypatch):
    assert registry.parse_failover_urls(url).policy is not None
    assert registry.parse_failover_urls(f"{url}?reconnect=no").policy is None
    monkeypatch.setattr(PluggedBackend, "reconnect_by_default", False)
    assert registry.parse_failover_urls(url).policy is None
    assert registry.parse_failover_urls(f"{url}?reconnect=yes").policy is not None


@pytest.mark.parametrize("url", ["plugged:", "plugged:?reconnect=no"])
def test_failure_reaches_the_error_destination_of_the_transport(url, monkeypatch):
    with ScriptedBackend() as scripted:
        monkeypatch.setattr(PluggedBackend, "scripted", scripted)
        with connect(url) as connection, failing_worker(url):
            connection.send("orders", "bad")
            assert connection.create_session().create_consumer("DLQ").receive(TIMEOUT).body == "bad"


def test_embedded_url_does_not_reconnect():
    assert registry.parse_failover_urls("embedded:").policy is None


def test_backend_that_replaces_a_built_in_one_decides_about_reconnecting(monkeypatch):
    monkeypatch.setattr(PluggedBackend, "reconnect_by_default", False)
    registry.register("amqp", PluggedBackend())
    assert registry.parse_failover_urls("amqp://host").policy is None


def test_error_destination_of_the_queue_takes_precedence():
    url = f"embedded:{uuid4().hex}"
    with connect(url) as connection:
        connection.administration.create_queue("orders", error_destination="failed")
        connection.send("orders", "bad")
        with failing_worker(url):
            assert connection.create_session().create_consumer("failed").receive(TIMEOUT).body == "bad"


@pytest.mark.parametrize("query", ["", "?reconnect=yes"])
def test_embedded_queue_without_error_destination_discards_a_failure(query):
    url = f"embedded:{uuid4().hex}{query}"
    with connect(url) as connection:
        administration = connection.administration
        administration.create_queue("orders", error_destination=None)
        connection.send("orders", "bad")
        with failing_worker(url):
            wait_until(lambda: not administration.messages("orders"))
        assert Queue("DLQ") not in administration.destinations() or not administration.messages("DLQ")
