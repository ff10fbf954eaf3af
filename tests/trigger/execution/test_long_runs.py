"""Tests that `long_runs` finds running handlers and their current source lines."""

import asyncio
import faulthandler
import sys
import threading

import pytest

from jmsclient import Worker
from jmsclient.exporters.gauges import gauges
from jmsclient.trigger.execution import long_runs
from tests.support.waiting import wait_until


@pytest.fixture
def release():
    event = threading.Event()
    yield event
    event.set()


@pytest.mark.parametrize(
    ("form", "settings"),
    [
        ("plain", {}),
        ("plain", {"timeout": 600}),
        ("plain", {"transacted": True}),
        ("awaits", {}),
        ("awaits", {"timeout": 600}),
        ("blocks", {}),
    ],
)
@pytest.mark.slow_except(2)
def test_source_line_of_a_running_handler_is_found_without_sys_current_frames(jms, release, monkeypatch, form, settings):
    def plain(body: str):
        release.wait(30)

    async def awaits(body: str):
        while not release.is_set():
            await asyncio.sleep(0.01)

    async def blocks(body: str):
        release.wait(30)

    worker = Worker(history="memory:")
    worker.trigger("orders", name="book", **settings)({"plain": plain, "awaits": awaits, "blocks": blocks}[form])
    monkeypatch.delattr(sys, "_current_frames")
    jms.send("orders", "one")
    with worker:
        trigger = worker.triggers["book"]
        wait_until(lambda: [line.partition(":")[0] for _, _, line in trigger.long_runs(0)] == [f"{form}() at test_long_runs.py"])
        assert trigger.long_runs(600) == []
        with monkeypatch.context() as patch:
            patch.delattr(faulthandler, "dump_traceback")
            wait_until(lambda: gauges(worker)["book"]["handler.longest"] > 0)
        release.set()
        wait_until(lambda: not trigger.long_runs(0))


@pytest.mark.parametrize("settings", [{}, {"concurrency": 2}, {"timeout": 600}, {"transacted": True}, {"batch": 2}])
@pytest.mark.slow_except(2)
def test_source_line_is_found_for_a_handler_from_an_installed_package(jms, release, monkeypatch, settings):
    """All frames count as library code here, so the handler must be identified by the frame that calls it."""

    def single(body: str):
        release.wait(30)

    def batch(bodies: list[str]):
        release.wait(30)

    handler = batch if "batch" in settings else single
    monkeypatch.setattr(long_runs, "_INSTALLED_PATHS", ("",))
    worker = Worker(history="memory:")
    worker.trigger("orders", name="book", **settings)(handler)
    jms.send("orders", "one")
    with worker:
        trigger = worker.triggers["book"]
        wait_until(
            lambda: (
                [line.partition(":")[0] for _, _, line in trigger.long_runs(0)] == [f"{handler.__name__}() at test_long_runs.py"]
            )
        )
        release.set()
