"""Passwords are fetched again at each reconnect, and repeated reconnect failures are logged with their reason."""

import asyncio
import threading

import pytest

import jmsclient
from jmsclient.errors import ConfigurationError, ConnectionLostError, RequestTimeoutError
from jmsclient.transport.reconnect import failures
from jmsclient.web.health_source import WorkerHealthSource
from tests.support.brokers.proxy import Proxy
from tests.support.waiting import wait_until


def wait_for_readiness(worker, text):
    def readiness():
        return asyncio.run(WorkerHealthSource(worker).readiness())

    wait_until(lambda: text in readiness(), message=readiness)


@pytest.mark.parametrize(
    ("password", "text"),
    [
        (lambda: {}["hush"], "raised KeyError at test_credentials.py"),
        (lambda: b"hush", "returned bytes"),
        (lambda: "", "empty"),
        (lambda: asyncio.sleep(0), "is async"),
        (b"hush", "got bytes"),
    ],
)
def test_invalid_password_is_refused_without_revealing_its_value(password, text):
    with pytest.raises(ConfigurationError, match=text) as caught:
        jmsclient.connect("embedded:", username="app", password=password)
    assert "hush" not in str(caught.value)


def test_hanging_password_function_times_out():
    release = threading.Event()
    with pytest.raises(RequestTimeoutError, match="password function"):
        jmsclient.connect("embedded:", username="app", password=release.wait, request_timeout=0.02)
    release.set()


def test_network_errors_are_logged_once_after_the_quiet_period(monkeypatch, caplog):
    log = failures.ConnectFailures(jmsclient.clock.SYSTEM_CLOCK)
    log.record("one", ConnectionLostError("reset"))
    assert log.reason is None
    monkeypatch.setattr(failures, "QUIET_PERIOD", 0)
    for broker, text in [("one", "reset after 1 s"), ("two", "refused"), ("one", "reset after 2 s")]:
        log.record(broker, ConnectionLostError(text))
    assert (log.reason, len(caplog.records)) == ("reset after 2 s; refused", 2)


def test_failed_attempt_names_the_broker_once(monkeypatch, caplog):
    monkeypatch.setattr(failures, "QUIET_PERIOD", 0)
    failures.ConnectFailures(jmsclient.clock.SYSTEM_CLOCK).record("amqp://one", ConnectionLostError("amqp://one: refused"))
    assert caplog.messages == ["cannot connect to amqp://one: refused; still trying"]


@pytest.mark.real
@pytest.mark.timeout(300)
@pytest.mark.parametrize("source", ["function", "file"])
def test_worker_reconnects_with_rotated_password(source, artemis, tmp_path, monkeypatch, caplog):
    file = tmp_path / "password"
    file.write_text(artemis.password)
    if source == "file":
        monkeypatch.setenv("JMSCLIENT_PASSWORD_FILE", str(file))
    options = jmsclient.WorkerOptions(username=artemis.user, password=file.read_text if source == "function" else None)
    with Proxy(artemis.url) as proxy:
        worker = jmsclient.Worker("amqp://" + proxy.url.rpartition("@")[2], history="memory:", options=options)
        worker.trigger("rotation", name="rotation")(lambda: None)
        with worker:
            file.write_text("outdated")
            proxy.cut()
            proxy.heal()
            wait_for_readiness(worker, "password")
            file.write_text(artemis.password)
            wait_for_readiness(worker, "ready")
    assert any("password" in record.getMessage() for record in caplog.records if getattr(record, "event", "") == "reconnect_failed")
    assert "outdated" not in caplog.text
