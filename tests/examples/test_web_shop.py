"""Runs the tests of the web shop example, and runs the service under uvicorn with a broker that starts late (TR-72, IF-43)."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.proxy import Proxy
from tests.support.docs import ROOT, blocks
from tests.support.example_projects import EXAMPLES, assert_tests_pass
from tests.support.pytest_runner import run_pytest
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(300)  # the first test may have to download the broker


@pytest.mark.slow
def test_web_shop_tests_pass() -> None:
    assert_tests_pass(["web_shop"])


@pytest.mark.real
def test_web_shop_tests_pass_on_artemis(artemis_url: str) -> None:
    assert_tests_pass(["web_shop"], f"--jms-url={artemis_url}")


@pytest.mark.slow
def test_example_test_in_the_fastapi_howto_passes(tmp_path: Path) -> None:
    for block in blocks(ROOT / "docs" / "howto" / "fastapi.md"):
        if block.file is not None:
            (tmp_path / block.file).write_text(block.text, encoding="utf-8")
    assert "1 passed" in run_pytest(tmp_path)


@pytest.mark.rule("TR-72")
@pytest.mark.real
def test_service_starts_without_its_broker_and_stops_gracefully(artemis_url: str, tmp_path: Path) -> None:
    import httpx2

    order = {"id": 17, "article": "tea"}
    with Proxy(artemis_url) as proxy, socket.create_server(("127.0.0.1", 0)) as port:
        proxy.refusing = True
        command = [sys.executable, "-m", "uvicorn", "web_shop:app", f"--app-dir={EXAMPLES / 'web_shop'}", "--loop=uvloop"]
        server = subprocess.Popen(
            [*command, "--no-access-log", f"--fd={port.fileno()}"],
            pass_fds=[port.fileno()],
            cwd=tmp_path,
            env={**os.environ, "JMSCLIENT_URL": proxy.url, "JMSCLIENT_CONFIG": str(EXAMPLES / "web_shop" / "jmsclient.toml")},
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            with httpx2.Client(base_url=f"http://127.0.0.1:{port.getsockname()[1]}", timeout=60, trust_env=False) as client:
                assert client.get("/health/livez").status_code == 200
                assert client.get("/health/readyz").text.startswith("disconnected")
                assert client.post("/orders", json=order).status_code == 503
                proxy.refusing = False
                assert client.post("/orders", json=order).status_code == 202
                wait_until(lambda: client.get("/orders/17").json()["booked"])
        finally:
            server.terminate()
            log = server.communicate(timeout=60)[1]
    assert "Application shutdown complete" in log
    assert "Traceback" not in log
