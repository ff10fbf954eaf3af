"""Deprecated names behave as they did in the release that introduced them."""

import json
import queue
from types import SimpleNamespace

import pytest

import jmsclient
from jmsclient.clock import SystemClock, Wakeup
from jmsclient.errors import ConfigurationError, TransientError
from jmsclient.events import subscribe
from jmsclient.history import open_history
from jmsclient.waits import Rung
from jmsclient.worker.worker import config_of


@pytest.mark.parametrize("join", [False, True])
@pytest.mark.parametrize(("error", "runs"), [(TransientError, 3), (ConnectionError, 1)])
def test_max_retries_retries_only_transient_errors(tmp_path, join, error, runs):
    url = f"embedded:?store={tmp_path}/store.db"
    worker, calls = jmsclient.Worker(url), []
    settings = {"max_retries": 2, "retry_interval": 0.001, "error_destination": "failed"}
    with pytest.deprecated_call() as warned:
        declare = worker.join(["a", "b"], "or", "key", **settings) if join else worker.trigger("a", **settings)
    assert warned[0].filename == __file__

    @declare
    def handle(body: str):
        calls.append(body)
        raise error("unavailable")

    with jmsclient.connect(url) as connection, worker:
        session = connection.create_session()
        session.create_producer("a").send("tea")
        assert session.create_consumer("failed").receive(20).body == "tea"
    assert calls == ["tea"] * runs


@pytest.mark.parametrize("settings", [{"max_retries": -1}, {"retry_interval": "soon"}, {"max_retries": 1, "retry": 2}])
def test_invalid_retry_setting_is_named_in_the_error(settings):
    with pytest.raises(ConfigurationError, match=next(iter(settings))):
        jmsclient.Worker().trigger("a", **settings)


def test_deprecated_session_connection_returns_the_connection():
    with jmsclient.connect("embedded:?private=yes") as connection, pytest.deprecated_call():
        assert connection.create_session().connection is connection


def test_session_lists_its_open_consumers():
    with jmsclient.connect("embedded:?private=yes") as connection, pytest.deprecated_call():
        session = connection.create_session()
        held = session.create_consumer("held")
        session.create_consumer("closed").close()
        session.create_consumer("listening", listener=print)
        first, second = session.consumers
        assert first is held
        assert second.listener is print


def test_overrides_accumulate_and_replace_the_modules_settings():
    worker = jmsclient.Worker("embedded:")

    @worker.trigger("a", name="a", concurrency=5)
    def handle(body: str): ...

    overrides = {"url": "embedded:?private=yes", "concurrency": 2, "control": "control.sock"}
    for name, value in overrides.items():
        with pytest.deprecated_call():
            worker.override(**{name: value})
    assert {name: config_of(worker).settings("a")[name] for name in overrides} == overrides


def test_serial_waits_event_reaches_listeners_but_not_the_journal(tmp_path, request):
    url, journal, waits = f"embedded:?store={tmp_path}/store.db", tmp_path / "journal", queue.Queue()
    request.addfinalizer(subscribe(lambda event: event.name.endswith("_waits") and waits.put(event)))
    worker = jmsclient.Worker(url, grace=0, options=jmsclient.WorkerOptions(journal=journal))

    history = open_history("memory:")
    request.addfinalizer(history.close)
    history.claim("queue:///a", "held-by-another-worker", source="uuid")

    @worker.trigger("a", history=history)
    def handle(body: str): ...

    with jmsclient.connect(url) as connection, worker:
        connection.create_session().create_producer("a").send("tea", properties={"uuid": "held-by-another-worker"})
        current, former = waits.get(timeout=20), waits.get(timeout=20)
    assert (current.name, former.name, former.fields) == ("order_waits", "serial_waits", current.fields)
    names = {json.loads(line)["event"] for line in journal.read_text().splitlines()}
    assert names & {"order_waits", "serial_waits"} == {"order_waits"}


def test_clock_and_wakeup_subclasses_override_the_released_method_names():
    class CountingWakeup(Wakeup):
        count = 0

        def ring(self):
            self.count += 1

        def wait(self, timeout=None):
            return self.count > 0

    class CustomClock(SystemClock):
        def bell(self):
            return CountingWakeup()

        def left(self, deadline):
            return 7.0

    wakeup = CustomClock().wakeup()
    wakeup.wake()
    assert (wakeup.count, CustomClock().remaining(None)) == (1, 7.0)
    assert Rung(SimpleNamespace(bell=wakeup), 0)()
