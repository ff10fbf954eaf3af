"""Tests a worker's liveness and readiness, which depend on its pipelines, its broker and its histories (OP-1, OP-2)."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from jmsclient import Worker
from jmsclient.errors import HistoryUnavailableError
from jmsclient.events import Event, subscribe
from jmsclient.history.commands import Command, Reply
from jmsclient.history.memory import MemoryHistory
from jmsclient.testing import ManualClock, ScriptedBackend
from jmsclient.worker.health import Health
from tests.support.waiting import wait_until

Q = "queue:///orders"
ONE_HOUR = 3600.0


@pytest.fixture
def backend() -> Iterator[ScriptedBackend]:
    with ScriptedBackend() as scripted:
        yield scripted


class Gate:
    """Blocks threads until the test sets `unblock` or leaves the `with` block."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self.unblock = threading.Event()

    def __enter__(self) -> Gate:
        return self

    def __exit__(self, *_: object) -> None:
        self.unblock.set()

    def wait(self) -> None:
        self.reached.set()
        self.unblock.wait(60.0)


class BlockingHistory(MemoryHistory):
    """A history whose `exchange` blocks at `gate`, once the test has assigned that attribute."""

    gate: Gate | None = None

    def exchange(self, commands: Sequence[Command]) -> list[Reply]:
        if self.gate is not None:
            self.gate.wait()
        return super().exchange(commands)


@pytest.mark.rule("OP-1")
@pytest.mark.parametrize(
    "settings", [{}, {"concurrency": 4}, {"batch": 3}, {"transacted": True}], ids=["inline", "threads", "batch", "transacted"]
)
@pytest.mark.parametrize("awaits", [False, True], ids=["def", "async"])
def test_long_handler_is_not_reported_as_stuck(backend: ScriptedBackend, settings: dict[str, Any], awaits: bool) -> None:
    gate, clock = Gate(), ManualClock()
    worker = Worker(backend.url, history="memory:")

    async def handle_async(messages: list[str]) -> None:
        await asyncio.to_thread(gate.wait)

    def handle(messages: list[str]) -> None:
        gate.wait()

    def handle_one(body: str) -> None:
        gate.wait()

    async def handle_one_async(body: str) -> None:
        await asyncio.to_thread(gate.wait)

    many = "batch" in settings
    worker.trigger(Q, **settings)((handle_async if many else handle_one_async) if awaits else (handle if many else handle_one))
    with worker, gate:
        health = Health(worker, clock=clock)
        backend.deliver(Q, ["1"])
        assert gate.reached.wait(30.0)
        for _ in range(3):
            assert health.stuck_triggers() == []
            wait_until(lambda: not health._probe._pinged_at)
            clock.advance(ONE_HOUR)


@pytest.mark.rule("OP-1")
def test_long_handler_on_the_pipeline_thread_is_not_stuck(backend: ScriptedBackend) -> None:
    gate, clock = Gate(), ManualClock()
    worker = Worker(backend.url, history="memory:")

    @worker.trigger(Q, concurrency=2)
    def handle(body: str) -> None:
        if body == "long":
            gate.wait()

    with worker, gate:
        health = Health(worker, clock=clock)
        backend.deliver(Q, [*map(str, range(500)), "long"])
        assert gate.reached.wait(30.0)
        for _ in range(3):
            assert health.stuck_triggers() == []
            wait_until(lambda: not health._probe._pinged_at)
            clock.advance(ONE_HOUR)


@pytest.mark.rule("OP-1")
def test_stuck_pipeline_is_reported_once_and_clears_on_recovery(backend: ScriptedBackend) -> None:
    history, clock = BlockingHistory(), ManualClock()
    events: list[Event] = []
    unsubscribe = subscribe(lambda event: events.append(event) if event.name == "pipeline_stands" else None)
    worker = Worker(backend.url, history=history)
    worker.trigger(Q)(lambda: None)
    worker.trigger("other", history=None, in_doubt="acknowledge")(lambda: None)
    with worker, Gate() as gate:
        health = Health(worker, clock=clock)
        history.gate = gate
        backend.deliver(Q, ["1"])
        assert gate.reached.wait(30.0)
        assert health.stuck_triggers() == []  # this call sends the first ping
        wait_until(lambda: len(health._probe._pinged_at) == 1)
        clock.advance(30.0)
        assert health.stuck_triggers() == []  # a broker call may take this long
        wait_until(lambda: len(health._probe._pinged_at) == 1)
        clock.advance(ONE_HOUR)
        assert health.stuck_triggers() == health.stuck_triggers() == [Q]
        assert [event.fields["trigger"] for event in events] == [Q]
        history.gate = None
        gate.unblock.set()
        wait_until(lambda: not health._probe._pinged_at)
        assert health.stuck_triggers() == []
    unsubscribe()


@pytest.mark.rule("OP-1")
def test_disabled_trigger_and_stopped_worker_are_not_stuck(backend: ScriptedBackend) -> None:
    clock = ManualClock()
    worker = Worker(backend.url, history="memory:")
    worker.trigger(Q)(lambda: None)
    health = Health(worker, clock=clock)
    assert health.stuck_triggers() == []
    with worker:
        worker.triggers[Q].disable(0.0)
        for _ in range(2):
            assert health.stuck_triggers() == []
            clock.advance(ONE_HOUR)
    assert health.stuck_triggers() == []


@pytest.mark.rule("OP-2")
def test_worker_is_ready_only_when_connected_and_subscribed(backend: ScriptedBackend) -> None:
    worker = Worker(f"failover:({backend.url})?initial_reconnect_delay=0.01&max_reconnect_delay=0.01", history="memory:")
    worker.trigger(Q)(lambda: None)
    health = Health(worker)
    assert health.readiness() == "disconnected"
    with worker:
        assert health.readiness() == "ready"
        worker.triggers[Q].suspend()
        wait_until(lambda: worker.triggers[Q].state == "suspended")
        assert health.readiness() == "ready"  # the suspension is intentional
        worker.triggers[Q].resume()

        backend.refuse_attach(ConnectionError("not now"))
        backend.close_receivers()
        wait_until(lambda: health.readiness() == "unsubscribed")
        backend.refuse_attach(None)
        wait_until(lambda: health.readiness() == "ready")

        backend.refuse_connect(ConnectionError("gone"))
        backend.lose_link()
        wait_until(lambda: health.readiness() == "disconnected")
        assert health.stuck_triggers() == []
        backend.refuse_connect(None)
        wait_until(lambda: health.readiness() == "ready")
        worker.request_stop()
        assert health.readiness() == "stopping"


@pytest.mark.rule("OP-2")
def test_each_history_is_probed_once(backend: ScriptedBackend) -> None:
    class CountingHistory(MemoryHistory):
        lookups = 0
        error: Exception | None = None

        def lookup_many(self, trigger: str, ids: Any) -> Any:
            self.lookups += 1
            if self.error is not None:
                raise self.error
            return super().lookup_many(trigger, ids)

    shared, own = CountingHistory(), CountingHistory()
    worker = Worker(backend.url, history=shared)
    for name, history in (("one", shared), ("two", shared), ("three", own)):
        worker.trigger(name, history=history)(lambda: None)
    worker.trigger("four", history=None, in_doubt="acknowledge")(lambda: None)
    with worker:
        before = shared.lookups, own.lookups
        health = Health(worker)
        health.probe_histories()
        assert (shared.lookups, own.lookups) == (before[0] + 1, before[1] + 1)
        own.error = HistoryUnavailableError("gone")
        with pytest.raises(HistoryUnavailableError):
            health.probe_histories()
        own.error = None
