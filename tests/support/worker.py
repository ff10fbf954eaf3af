"""Builds workers on a scripted backend."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from jmsclient import Worker
from jmsclient.testing import ScriptedBackend
from jmsclient.worker.worker import current_run

Q = "queue:///orders"


def create_worker(url: str | None, history: Any = None) -> Worker:
    worker = Worker(url, history=history)
    worker.trigger(Q, in_doubt="acknowledge", on_error="acknowledge")(lambda: None)
    return worker


class BlockedConnect:
    """Blocks a backend's `connect` until `unblock` is set, like a broker that does not respond."""

    def __init__(self, backend: ScriptedBackend, monkeypatch: pytest.MonkeyPatch, error: Exception | None = None) -> None:
        self.reached = threading.Event()
        self.unblock = threading.Event()
        self.closed: list[bool] = []
        connect = backend.connect

        def reach(endpoint: Any, listener: Any, *, deadline: float | None) -> Any:
            self.reached.set()
            self.unblock.wait(60.0)
            if error is not None:
                raise error
            transport = connect(endpoint, listener, deadline=deadline)
            close = transport.close

            def closing(deadline: float | None) -> None:
                close(deadline)
                self.closed.append(True)

            monkeypatch.setattr(transport, "close", closing)
            return transport

        monkeypatch.setattr(backend, "connect", reach)


def open_resources(worker: Worker) -> list[object]:
    run = current_run(worker)
    return [
        resource
        for resource in (run.transport, run._journal, run._lifespan, *run._histories, *worker.triggers)
        if resource is not None
    ]
