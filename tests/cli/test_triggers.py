"""Tests `jmsclient triggers`, which lists and controls the triggers of a running worker (TR-59, TR-61)."""

from __future__ import annotations

import signal

import pytest

from tests.support.cli import STORE, CommandLine, json_lines

APP = """
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db", history="sqlite:history.db")


@worker.trigger("orders")
def book(body: str) -> None:
    print(f"booked {body}", flush=True)
"""
NAME = "queue:///orders"


@pytest.mark.slow
def test_triggers_can_be_suspended_disabled_and_restarted(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    running = jmsclient.start("run", "app:worker", "--control", "worker.sock")
    running.wait_for("runs orders")
    control = ("--control", "worker.sock")
    for verb, state in (("suspend", "suspended (application)"), ("disable", "disabled")):
        result = jmsclient("triggers", verb, NAME, *control)
        assert (result.returncode, result.stdout) == (0, f"orders is {state}\n"), result.stderr
        assert jmsclient("send", "orders", verb, "--url", STORE).returncode == 0
        undone = jmsclient("triggers", {"suspend": "resume", "disable": "enable"}[verb], "--all", *control)
        assert (undone.returncode, undone.stdout) == (0, "orders is enabled\n"), undone.stderr
        running.wait_for(f"booked {verb}")

    table = jmsclient("triggers", "list", *control)
    assert [line.split()[:2] for line in table.stdout.splitlines()[1:]] == [["orders", "enabled"]]
    (shown,) = json_lines(jmsclient("triggers", "list", "--format", "json", *control).stdout)
    assert (shown["name"], shown["state"], shown["counters"]["new"]) == (NAME, "enabled", 2)
    assert (shown["discarded"], shown["read_ahead"], table.stdout.split()[-2:]) == (0, [], ["0", "off"])

    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0, running.text()
    after_stop = jmsclient("triggers", "list", *control)
    assert after_stop.returncode == 2
    assert "no worker responds at 'worker.sock'" in after_stop.stderr


def test_usage_error_prints_one_line(jmsclient: CommandLine) -> None:
    for arguments in (("list",), ("suspend", "--control", "x.sock"), ("suspend", "a", "--all", "--control", "x.sock")):
        result = jmsclient("triggers", *arguments)
        assert (result.returncode, result.stdout, result.stderr.count("\n")) == (2, "", 1), result.stderr
