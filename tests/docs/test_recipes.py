"""The recipes for periodic work and autoscaling work with a real worker."""

from __future__ import annotations

import re
import shlex

import pytest
import yaml

from tests.support.cli import (
    CommandLine,
    jmsclient,  # noqa: F401
)
from tests.support.docs import ROOT, block_of, blocks
from tests.support.endpoints import TOKEN, TOKENS, address, get
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

BROKER = {"JMSCLIENT_URL": "embedded:?store=shop.db"}


def test_periodic_job_that_runs_twice_is_handled_once(jmsclient: CommandLine) -> None:  # noqa: F811
    (send,) = [block.text.splitlines()[-1] for block in blocks(ROOT / "docs/howto/schedules.md") if "send reports" in block.text]
    for day in ("2030-01-01", "2030-01-01", "2030-01-02"):
        assert jmsclient(*shlex.split(send.replace("$day", day))[1:], **BROKER).returncode == 0
    jmsclient.write("app.py", block_of("docs/howto/schedules.md", "reports.py"))

    worker = jmsclient.start("run", "app:worker", JMSCLIENT_HISTORY="sqlite:history.db", **BROKER)

    worker.wait_for("report for 2030-01-02")
    assert re.findall(r"report for (\S+)", worker.text()) == ["2030-01-01", "2030-01-02"]


def test_autoscaler_queries_the_number_of_waiting_messages(jmsclient: CommandLine) -> None:  # noqa: F811
    (keda,) = [block.text for block in blocks(ROOT / "examples/containers/README.md") if "ScaledObject" in block.text]
    (scaler,) = yaml.safe_load(keda)["spec"]["triggers"]
    series = re.fullmatch(r"max\((.+)\)", scaler["metadata"]["query"])[1]
    jmsclient.write("app.py", block_of("README.md", "app.py"))
    jmsclient.write("jmsclient.toml", block_of("README.md", "jmsclient.toml"))
    assert jmsclient("send", "orders", '{"id": 17}', "--count", "3", **BROKER).returncode == 0
    paused = f"{BROKER['JMSCLIENT_URL']}&consumption_paused=true"

    url = address(jmsclient.start("run", "app:worker", "--url", paused, "--http", "0", **TOKENS))

    wait_until(lambda: f"{series} 3.0" in get(f"{url}/metrics", Authorization=f"Bearer {TOKEN}")[1])
