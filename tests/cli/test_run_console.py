"""Tests the console of `jmsclient run --http --workers` with real processes, and `jmsclient top` on a terminal (OP-9, OP-10)."""

from __future__ import annotations

import os
import pty
import re
import signal
import subprocess

import pytest

from tests.support.cli import COMMAND, CommandLine, environment
from tests.support.endpoints import TOKENS, address
from tests.support.shop import ConsoleClient

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
APP = """
from jmsclient import Worker

worker = Worker("embedded:?store=shop.db")


@worker.trigger("orders", ordered=False)
def book(order: str) -> None:
    print("tried", flush=True)
    raise KeyError(order)
"""


@pytest.mark.rule("OP-10")
@pytest.mark.parametrize("history", ["", "sqlite:history.db"])
def test_console_controls_child_processes_after_a_child_dies(jmsclient: CommandLine, history: str) -> None:
    jmsclient.write("app.py", APP)
    running = jmsclient.start("run", "app:worker", "--workers=2", "--http=0", JMSCLIENT_HISTORY=history, **TOKENS)
    console = ConsoleClient(address(running) + "/")
    now = console.poll("now", lambda now: len(now["workers"]) == 2 and not now["problems"])
    jmsclient("send", "orders", "tea", "--url", "embedded:?store=shop.db")
    (group,) = console.reasons(1)
    assert console.act("retry", reason=group["reason"], until=group["last"])["whole"]
    running.wait_for("tried", 2)

    assert console.act("suspend", "queue:///orders")["text"] == "orders: suspended."
    os.kill(int(now["workers"][0]["name"].rpartition(":")[2]), signal.SIGKILL)
    console.poll("now", lambda now: [worker["state"] for worker in now["workers"]] == ["alive", "alive", "dead"])
    now = console.poll("now", lambda now: "orders is suspended" in [problem["title"] for problem in now["problems"]])
    assert "1 worker died" in str(now["problems"])
    assert "signal 9" in str(now["log"])
    assert console.act("resume_trigger", "queue:///orders")["whole"]
    console.poll("now", lambda now: now["triggers"][0]["state"] == "enabled")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0


@pytest.mark.rule("OP-9")
def test_top_updates_on_a_terminal_and_flags_stale_data(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    running = jmsclient.start("run", "app:worker", "--http=0", **TOKENS)
    reader, writer = pty.openpty()
    settings = environment(JMSCLIENT_HTTP=address(running).removeprefix("http://"), TERM="xterm", **TOKENS)
    with open(reader, errors="replace") as screen, subprocess.Popen([*COMMAND, "top"], stdout=writer, env=settings) as top:
        os.close(writer)
        try:
            assert any("All is well" in line for line in screen)
            running.signal(signal.SIGTERM)
            assert any("This data is out of date." in line for line in screen)
        finally:
            top.kill()
    assert running.wait_for_exit() == 0


@pytest.mark.rule("OP-7")
def test_restarted_child_keeps_trigger_state_set_by_remote_console(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    jmsclient.write("other.py", APP.replace("?store=shop.db", "").replace("orders", "bills"))
    running = jmsclient.start("run", "app:worker", "--workers=2", JMSCLIENT_HISTORY="sqlite:history.db")
    other = jmsclient.start("run", "other:worker", "--http=0", JMSCLIENT_HISTORY="sqlite:history.db", **TOKENS)
    console = ConsoleClient(address(other) + "/")

    def orders_after(deaths: int) -> tuple[str, int]:
        now = console.poll("now", lambda now: [worker["state"] for worker in now["workers"]] == ["alive"] * 3 + ["dead"] * deaths)
        return now["triggers"][1]["state"], now["triggers"][1]["processes_in_state"]

    assert orders_after(0) == ("enabled", 2)
    children = re.findall(r"\(pid (\d+)\) starts", running.text())
    for deaths, (action, state) in enumerate([("suspend", "suspended"), ("resume_trigger", "enabled")], 1):
        assert console.act(action, "queue:///orders")["whole"]
        console.poll(
            "now", lambda now, state=state: {"state": state, "processes_in_state": 2}.items() <= now["triggers"][1].items()
        )
        os.kill(int(children.pop()), signal.SIGKILL)
        assert orders_after(deaths) == (state, 2)
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0


@pytest.mark.rule("OP-3")
def test_warning_names_the_console_if_only_metrics_have_a_token(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    running = jmsclient.start("run", "app:worker", "--http=0", JMSCLIENT_METRICS_TOKENS=f"prometheus:{'p' * 16}")
    running.wait_for(f"no token is configured for the console at {address(running)}/: set JMSCLIENT_HTTP_TOKENS")


@pytest.mark.rule("OP-3")
def test_metrics_token_does_not_authorize_the_console(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    running = jmsclient.start("run", "app:worker", "--http=0", JMSCLIENT_METRICS_TOKENS=f"prometheus:{'p' * 16}", **TOKENS)
    console, scraper = ConsoleClient(address(running) + "/"), {"Authorization": f"Bearer {'p' * 16}"}
    requests = {"metrics": None, "api/now": None, "api/session": "", "api/act": '{"act": "drop"}'}
    assert [console.http(path, scraper, body).status for path, body in requests.items()] == [200, 401, 401, 401]
