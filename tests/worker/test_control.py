"""Tests the control socket, through which another process lists and controls a worker's triggers (TR-59, TR-61, TR-65)."""

from __future__ import annotations

import json
import socket
import stat
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from jmsclient import Worker
from jmsclient.errors import ConfigurationError, StoreError
from jmsclient.events import Event, subscribe
from jmsclient.options import WorkerOptions
from jmsclient.testing import ScriptedBackend
from jmsclient.worker.control import handle_request, send_request
from jmsclient.worker.worker import current_run
from tests.support.waiting import wait_until

Q = "queue:///orders"
OTHER = "queue:///invoices"


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as scripted:
        yield scripted
        assert scripted.violations == []


@pytest.fixture
def control(tmp_path: Path) -> Path:
    return tmp_path / "worker.sock"


def worker_on(backend: ScriptedBackend, control: Path) -> Worker:
    worker = Worker(backend.url, history="memory:", options=WorkerOptions(control=control))
    worker.trigger(Q)(lambda: None)
    worker.trigger(OTHER, name="bill")(lambda: None)
    return worker


@pytest.mark.rule("TR-59")
def test_commands_change_trigger_state_and_events_name_the_actor(backend: ScriptedBackend, control: Path) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    with worker_on(backend, control) as worker:
        assert stat.S_IMODE(control.stat().st_mode) == 0o600
        backend.deliver(Q, ["1", "2"])
        wait_until(lambda: worker.triggers[Q].counters["completed"] == 2)
        shown = send_request(control, "list", [], by="ada")
        assert [
            (trigger["name"], trigger["destination"], trigger["state"], trigger["running"], trigger["reason"]) for trigger in shown
        ] == [
            (Q, Q, "enabled", True, None),
            ("bill", OTHER, "enabled", True, None),
        ]
        assert shown[0]["counters"]["new"] == 2

        assert [(trigger["name"], trigger["state"]) for trigger in send_request(control, "suspend", [Q], by="ada")] == [
            (Q, "suspended")
        ]
        assert (worker.triggers[Q].state, worker.triggers["bill"].state) == ("suspended", "enabled")
        (resumed,) = send_request(control, "resume", [Q], by="ada")
        assert (resumed["state"], resumed["reason"]) == ("enabled", None)
        assert [trigger["state"] for trigger in send_request(control, "disable", [], by="bob", grace=0.0)] == ["disabled"] * 2
        assert [trigger["state"] for trigger in send_request(control, "enable", ["bill"], by="bob")] == ["enabled"]
        assert (worker.triggers[Q].state, worker.triggers["bill"].state) == ("disabled", "enabled")
    unsubscribe()
    assert not control.exists()
    changes = [(event.name, event.fields["trigger"], event.fields["actor"]) for event in events if "actor" in event.fields]
    assert changes == [
        ("suspended", Q, "ada"),
        ("resumed", Q, "ada"),
        ("disabled", Q, "bob"),
        ("disabled", "bill", "bob"),
        ("enabled", "bill", "bob"),
    ]


def test_resume_enables_a_disabled_trigger(backend: ScriptedBackend) -> None:
    worker = Worker(backend.url)

    @worker.trigger(Q)
    def book(body: str) -> None: ...

    with worker:
        worker.triggers[Q].disable(0.0)
        (resumed,) = handle_request(worker, {"do": "resume", "triggers": [Q], "by": "ada"})["triggers"]
        assert (resumed["state"], resumed["running"]) == ("enabled", True)


def test_invalid_commands_return_descriptive_errors(backend: ScriptedBackend, control: Path) -> None:
    with worker_on(backend, control):
        with pytest.raises(ConfigurationError, match="has no trigger 'nobody'; available triggers: 'orders', 'bill'"):
            send_request(control, "suspend", [Q, "nobody"], by="ada")
        with pytest.raises(
            ConfigurationError, match="unknown command 'explode'; expected one of list, suspend, resume, disable, enable"
        ):
            send_request(control, "explode", [Q], by="ada")
        with pytest.raises(ConfigurationError, match="grace"):
            send_request(control, "disable", [Q], by="ada", grace=-1.0)
        assert [trigger["state"] for trigger in send_request(control, "list", [], by="ada")] == ["enabled"] * 2
    with pytest.raises(StoreError, match="check that it was started with --control"):
        send_request(control, "list", [], by="ada")


def test_malformed_requests_do_not_block_other_clients(
    backend: ScriptedBackend, control: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("jmsclient.worker.control_socket.SOCKET_TIMEOUT", 0.1)
    monkeypatch.setattr("jmsclient.worker.control_socket.MAX_REQUEST_SIZE", 100_000)

    def send_raw(text: bytes) -> bytes:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as peer:
            peer.connect(str(control))
            try:
                peer.sendall(text)
                return peer.recv(65536)
            except OSError:
                return b""

    with worker_on(backend, control):
        for text in (b"", b"\n", b"{", b"no json\n", b"\xff\xfe\n", b"x" * 300_000, b"[" * 90_000 + b"\n", b"9" * 5000 + b"\n"):
            assert send_raw(text) == b""
        huge = {"do": "disable", "triggers": [Q], "by": "ada", "grace": 10**4000}
        for request in ([], {}, {"do": "list"}, {"do": "list", "triggers": 3}, {"do": "suspend", "triggers": [Q]}, huge):
            assert "invalid request" in json.loads(send_raw(json.dumps(request).encode() + b"\n"))["error"]
        assert len(send_request(control, "list", [], by="ada")) == 2


def test_socket_in_use_is_refused_and_stale_socket_replaced(backend: ScriptedBackend, control: Path) -> None:
    stale_socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    stale_socket.bind(str(control))
    stale_socket.close()
    with worker_on(backend, control):
        second = worker_on(backend, control)
        with pytest.raises(ConfigurationError, match="another worker listens on it"):
            second.start()
        assert second.triggers == {}
        assert len(send_request(control, "list", [], by="ada")) == 2
    control.write_text("mine")
    with pytest.raises(ConfigurationError, match="not a socket"):
        worker_on(backend, control).start()
    assert control.read_text() == "mine"


def test_stop_does_not_wait_for_idle_control_clients(backend: ScriptedBackend, control: Path) -> None:
    before = set(threading.enumerate())
    worker = worker_on(backend, control)
    worker.start()
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as idle:
        idle.connect(str(control))
        wait_until(lambda: current_run(worker)._control is not None and current_run(worker)._control._peer)
        started_at = time.monotonic()
        worker.stop(60.0)
        assert time.monotonic() - started_at < 30.0
    wait_until(lambda: not any(thread.name == "jmsclient-control" for thread in set(threading.enumerate()) - before))


def test_unknown_trigger_error_lists_the_available_triggers(backend: ScriptedBackend, control: Path) -> None:
    worker = worker_on(backend, control)
    with pytest.raises(KeyError, match="the worker is not running"):
        worker.triggers[Q]
    with worker:
        assert worker.triggers["orders"] is worker.triggers[Q]
        with pytest.raises(KeyError, match=r"'odrers': available triggers are 'queue:///orders', 'bill'"):
            worker.triggers["odrers"]
