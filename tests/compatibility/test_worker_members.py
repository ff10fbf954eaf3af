"""A worker exposes only its documented members, and its deprecated members still work."""

import pytest

from jmsclient import Worker
from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.testing import ScriptedBackend

DOCUMENTED = {
    *("trigger", "join", "include", "name", "middleware", "triggers", "relays"),
    *("connected", "connect_failure", "starting", "running", "stopping"),
    *("start", "stop", "run", "wait", "request_stop", "wait_stopped"),
}


def test_dir_lists_only_documented_members():
    assert {name for name in dir(Worker()) if not name.startswith("_")} == DOCUMENTED


def test_deprecated_members_follow_the_current_run():
    worker = Worker("embedded:unused")
    worker.trigger("orders")(lambda: None)
    with ScriptedBackend() as backend, pytest.deprecated_call():
        worker.url = backend.url
        assert (worker.started, worker.transport) == (0.0, None)
        for _ in range(2):
            with worker:
                assert worker.started > 0
                assert worker.transport is not None
            assert worker.transport is None
        assert worker.run_listening(worker.request_stop).clean


def test_deprecated_isolated_method_restores_the_url_on_exit():
    worker = Worker("embedded:own", history=None)
    worker.trigger("orders", name="book")(lambda: None)
    with pytest.deprecated_call():
        with worker.isolated(url="embedded:test", clock=SYSTEM_CLOCK, error_destination=None, history_for=None) as triggers:
            assert (worker.url, [trigger.name for trigger in triggers]) == ("embedded:test", ["book"])
        assert worker.url == "embedded:own"
