"""Unit tests of the `--workers` supervisor. The end-to-end tests are in tests/cli/test_run_workers.py."""

from __future__ import annotations

import asyncio
import os
from types import SimpleNamespace
from typing import Any

import pytest

from jmsclient import Worker, WorkerOptions
from jmsclient.errors import ConfigurationError, StoreError
from jmsclient.exporters.aggregation import MetricsAggregator, ProcessMetrics
from jmsclient.settings import SettingsSource
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.child import ChildCommand
from jmsclient.supervisor.control import forward_to_children
from jmsclient.supervisor.parent import Supervisor
from jmsclient.supervisor.plan import attach_urls, distribute_triggers
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.web import supervisor_health
from jmsclient.worker.worker import config_of


@pytest.mark.rule("OP-5")
@pytest.mark.parametrize(
    ("destination", "settings", "advice"),
    [
        ("q", {"ordered": False}, None),
        ("q", {"concurrency": 2, "history": "sqlite:h.db"}, None),
        ("q", {}, "set ordered=False"),
        ("q", {"concurrency": 8, "order_by": "customer"}, "it orders messages by key; set ordered=False"),
        ("q", {"concurrency": 8, "order_by": "customer", "ordered": False}, None),
        ("q", {"order_by": "customer", "ordered": False}, None),
        ("topic:///t", {"concurrency": 2}, "set subscription="),
        ("s?offset=first", {"concurrency": 2, "history": "sqlite:h.db"}, "every message of its stream"),
        ("s?offset=0", {"ordered": False}, "every message of its stream"),
        ("s?offset=first", {"concurrency": 2, "history": "sqlite:h.db", "subscription": "billing"}, None),
        ("q", {"concurrency": 2, "history": "memory:"}, "set history='sqlite:FILE'"),
    ],
)
def test_only_unordered_shareable_triggers_run_in_every_process(
    caplog: pytest.LogCaptureFixture, destination: str, settings: dict[str, Any], advice: str | None
) -> None:
    worker = Worker()
    for name in "ab":
        worker.trigger(destination, name=name, **settings)(lambda: None)
    assert distribute_triggers(worker, 3) == ([["a"], ["b"]] if advice else [["a", "b"]] * 3)
    assert advice in caplog.text if advice else "one process only" not in caplog.text


@pytest.mark.rule("OP-5")
@pytest.mark.parametrize("source", ["topic:///t", "s?offset=next"])
def test_join_with_a_topic_or_stream_runs_in_one_process(source: str) -> None:
    worker = Worker()
    worker.join(["q", source], "or", "order", name="a", concurrency=2)(lambda: None)
    assert distribute_triggers(worker, 2) == [["a"]]


@pytest.mark.rule("OP-5")
def test_trigger_in_several_processes_is_a_spare_in_all_but_the_first() -> None:
    worker = Worker("amqp://127.0.0.1")
    for name, ordered in (("a", True), ("b", True), ("spread", False)):
        worker.trigger(name, name=name, ordered=ordered)(lambda: None)
    config_of(worker).flags = SettingsSource({"workers": 2}, str)
    with Supervisor(worker, ChildCommand(arguments=(), folder=".")) as supervisor:
        assignments = [(list(slot.assignment.triggers), slot.assignment.spares) for slot in supervisor.slots]
    assert assignments == [(["a", "spread"], []), (["b", "spread"], ["spread"])]


def test_single_process_warning_shows_the_plain_queue_name(caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker()
    worker.trigger("orders")(lambda: None)
    assert distribute_triggers(worker, 2) == [["queue:///orders"]]
    assert "trigger 'orders' runs in one process only" in caplog.text


@pytest.mark.rule("OP-5")
@pytest.mark.parametrize(
    ("worker", "reason"),
    [
        (Worker("embedded:"), "give it a store"),
        (Worker("failover:(amqp://h,embedded:?store=s)"), "its URL alone"),
        (Worker("amqp://h", options=WorkerOptions(client_id="shop")), "client_id='shop'"),
    ],
)
def test_worker_that_cannot_share_its_broker_is_refused(worker: Worker, reason: str) -> None:
    with pytest.raises(ConfigurationError, match=reason):
        attach_urls(worker)


def slot_of(*arguments: str) -> ProcessSlot:
    assignment = Assignment(triggers={"a": "enabled"}, urls={}, socket_prefix="/nowhere/1")
    return ProcessSlot(1, ChildCommand(arguments=arguments, folder="/"), assignment)


@pytest.mark.rule("OP-6")
def test_restart_backoff_grows_and_resets_after_a_long_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("random.random", lambda: 1.0)
    slot, now = slot_of("sh", "-c", "exit 2"), 0.0  # exit code 2 stops the supervisor only during startup
    for uptime, pause in [(100, 0.5), (1, 1), (1, 2), (1, 4), (1, 8), (1, 16), (1, 30), (1, 30), (60, 0.5), (1, 1)]:
        slot.supervise(now)
        os.waitid(os.P_PID, slot.child.pid, os.WEXITED | os.WNOWAIT)
        slot.supervise(now + uptime)
        now += uptime + pause
        slot.supervise(now - 0.01)
        assert slot.child is None


@pytest.mark.rule("OP-7")
def test_suspend_is_remembered_for_a_child_awaiting_restart() -> None:
    slot = slot_of("/nowhere/python")
    slot.supervise(0.0)
    [shown] = forward_to_children([slot], {"do": "suspend", "triggers": [], "by": "ada"})["triggers"]
    assert (shown["state"], shown["reason"], slot.restarts) == ("suspended", "process 1 waits for its restart", 1)


@pytest.mark.rule("OP-7")
def test_unresponsive_child_fails_control_requests_and_health_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor_health, "CACHE_TTL", -1.0)
    slot = slot_of("true")
    slot.supervise(0.0)
    slot.child.join()  # The slot has not polled since the child exited, so the child appears unresponsive.
    with pytest.raises(StoreError, match="suspend has not reached process 1"):
        forward_to_children([slot], {"do": "suspend", "triggers": [], "by": "ada"})
    health_source = supervisor_health.SupervisorHealthSource(SimpleNamespace(slots=[slot], stopping=False))
    assert (asyncio.run(health_source.liveness()), asyncio.run(health_source.readiness())) == ("alive", "starting")
    monkeypatch.setattr(supervisor_health, "UNRESPONSIVE_TIMEOUT", 0.0)
    assert asyncio.run(health_source.liveness()) == "stands"


@pytest.mark.rule("OP-7")
@pytest.mark.parametrize(
    ("kind", "sample", "expected"),
    [
        ("jobs_total counter", "jobs_total", [8, 9, 11]),
        ("took histogram", 'took_bucket{le="+Inf"}', [8, 9, 11]),
        ("jmsclient_buffer_buffered gauge", "jmsclient_buffer_buffered", [8, 4, 6]),
        ("jmsclient_connected gauge", "jmsclient_connected", [3, 4, 2]),
        ("jmsclient_destination_messages_current gauge", "jmsclient_destination_messages_current", [5, 4, 4]),
        ("temperature gauge", "temperature", [3, 5, 4, 4, 2]),
    ],
)
def test_metrics_are_aggregated_across_a_child_restart(kind: str, sample: str, expected: list[int]) -> None:
    aggregator, values = MetricsAggregator(), []
    for scrape in ({1: (101, 3), 2: (102, 5)}, {1: (101, 4)}, {1: (101, 4), 2: (103, 2)}):
        responses = {number: ProcessMetrics(pid, f"# TYPE {kind}\n{sample} {value}\n") for number, (pid, value) in scrape.items()}
        lines = aggregator.aggregate(responses, restarts=0).decode().splitlines()
        values += [float(line.split()[-1]) for line in lines if line.startswith(sample)]
    assert values == expected
