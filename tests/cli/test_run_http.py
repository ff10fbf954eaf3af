"""Tests the health and metrics endpoints of `jmsclient run --http` on a real process (OP-1 to OP-3)."""

from __future__ import annotations

import os
import pty
import re
import signal
import subprocess
from typing import TYPE_CHECKING

import pytest

from tests.support.amqp.peer import Peer
from tests.support.brokers.proxy import Proxy
from tests.support.cli import COMMAND, environment
from tests.support.endpoints import TOKEN, TOKENS, address, get, wait_for_status

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

APP = """
import sys
import time
from pathlib import Path
from jmsclient import Worker
from jmsclient.history.memory import MemoryHistory


class History(MemoryHistory):
    def lookup_many(self, trigger, ids):
        while Path("silent").exists():
            time.sleep(0.01)
        return super().lookup_many(trigger, ids)


worker = Worker("embedded:?store=shop.db", history=History())


@worker.trigger("orders")
def book(body: str) -> None:
    print("begun", "with" if "starlette" in sys.modules or "uvicorn" in sys.modules else "without", "starlette", flush=True)
    while not Path("go on").exists():
        time.sleep(0.01)
"""


@pytest.mark.rule("OP-1")
@pytest.mark.slow
def test_health_and_metrics_endpoints_respond_during_a_long_handler(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    assert jmsclient("send", "orders", "tea", "--url", "embedded:?store=shop.db").returncode == 0
    running = jmsclient.start("run", "app:worker", "--http", "0", **TOKENS)
    url = address(running)
    running.wait_for("begun with starlette")
    for _ in range(2):
        assert get(f"{url}/livez", Host="evil.example") == (200, "alive\n")
        assert get(f"{url}/readyz", Host="evil.example") == (200, "ready\n")

    status, text = get(f"{url}/metrics", Authorization=f"Bearer {TOKEN}", Host="prometheus.example")
    assert status == 200
    for line in (
        "jmsclient_connected 1.0",
        'jmsclient_trigger_running{trigger="queue:///orders"} 1.0',
        'jmsclient_trigger_new_total{trigger="queue:///orders"} 1.0',
        'jmsclient_destination_messages_pending{destination="queue:///orders"} 1.0',
    ):
        assert line in text, text
    assert "process_cpu_seconds_total" in text
    for headers in ({}, {"Authorization": "Bearer wrong"}, {"Cookie": f"token={TOKEN}"}):
        status, text = get(f"{url}/metrics", **headers)
        assert (status, "Authorization: Bearer TOKEN" in text, "orders" in text) == (401, True, False)
    assert get(f"{url}/etc/passwd")[0] == 404

    second = jmsclient("run", "app:worker", "--http", url.removeprefix("http://"), **TOKENS)
    assert second.returncode == 2
    assert "Address already in use; give another port" in second.stderr

    running.signal(signal.SIGTERM)
    wait_for_status(f"{url}/readyz", 503, "stopping")
    assert get(f"{url}/livez") == (200, "alive\n")
    jmsclient.write("go on", "")
    assert running.wait_for_exit() == 0, running.text()
    assert TOKEN not in running.text()
    assert "Traceback" not in running.text()


def test_web_packages_are_not_imported_without_http_option(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    jmsclient.write("go on", "")
    assert jmsclient("send", "orders", "tea", "--url", "embedded:?store=shop.db").returncode == 0
    running = jmsclient.start("run", "app:worker")
    running.wait_for("begun without starlette")
    running.signal(signal.SIGTERM)
    assert running.wait_for_exit() == 0, running.text()


@pytest.mark.rule("OP-2")
@pytest.mark.slow
def test_readiness_follows_broker_and_history_outages(jmsclient: CommandLine) -> None:
    jmsclient.write("app.py", APP)
    with Peer() as broker, Proxy(broker.url) as proxy:
        proxy.swallow("from the broker")
        failover_url = f"failover:({proxy.url})?max_reconnect_delay=0.05"
        running = jmsclient.start("run", "app:worker", "--http", "127.0.0.1:0", "--url", failover_url, **TOKENS)
        url = address(running)
        wait_for_status(f"{url}/readyz", 503, "disconnected")
        proxy.heal()
        wait_for_status(f"{url}/readyz", 200, "ready")

        block_file = jmsclient.write("silent", "")
        wait_for_status(f"{url}/readyz", 503, "history")
        assert get(f"{url}/livez") == (200, "alive\n")
        block_file.unlink()
        wait_for_status(f"{url}/readyz", 200, "ready")

        proxy.swallow("from the broker")
        proxy.cut()
        wait_for_status(f"{url}/readyz", 503, "disconnected")
        assert get(f"{url}/livez") == (200, "alive\n")
        status, text = get(f"{url}/metrics", Authorization=f"Bearer {TOKEN}")
        assert (status, "jmsclient_connected 0.0" in text, "jmsclient_destination_messages_current{" in text) == (200, True, False)
        proxy.heal()
        wait_for_status(f"{url}/readyz", 200, "ready")
        running.signal(signal.SIGTERM)
        assert running.wait_for_exit() == 0, running.text()


@pytest.mark.rule("OP-3")
@pytest.mark.slow
@pytest.mark.parametrize("terminal", [True, False])
def test_generated_token_is_shown_only_on_a_terminal(jmsclient: CommandLine, terminal: bool) -> None:
    jmsclient.write("app.py", APP)
    reader, writer = pty.openpty() if terminal else os.pipe()
    process = subprocess.Popen(
        [*COMMAND, "run", "app:worker", "--http", "0"],
        cwd=jmsclient.folder,
        env=environment(),
        stderr=writer,
        stdin=subprocess.DEVNULL,
    )
    os.close(writer)
    output = ""
    try:
        while "runs orders" not in output:
            output += os.read(reader, 65536).decode()
        (url,) = set(re.findall(r"answers at (http://\S+)", output))
        if terminal:
            (token,) = re.findall(r"^jmsclient: the token for \S+ and /metrics is (\S+)", output, re.MULTILINE)
            assert get(f"{url}/metrics", Authorization=f"Bearer {token}")[0] == 200
        else:
            assert "/metrics: set JMSCLIENT_HTTP_TOKENS" in output
            assert "the token for" not in output
            assert get(f"{url}/metrics", Authorization="Bearer ")[0] == 401
    finally:
        process.terminate()
        process.wait(60)
        os.close(reader)
