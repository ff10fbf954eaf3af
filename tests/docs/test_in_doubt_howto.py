"""The script in docs/howto/parked-messages.md decides parked messages. The code block test runs it only on an empty history."""

from __future__ import annotations

from pathlib import Path

import pytest

from jmsclient import Status, Worker, connect
from jmsclient.history import open_history
from tests.support.docs import ROOT, blocks
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_script_decides_each_parked_order(tmp_path: Path) -> None:
    (script,) = [block.text for block in blocks(ROOT / "docs/howto/parked-messages.md") if "history.decide" in block.text]
    url, history_url = "embedded:in-doubt-howto?private=yes", f"sqlite:{tmp_path / 'history.db'}"
    worker = Worker(url, history=history_url)

    @worker.trigger("orders", resolver=lambda request: Status.IN_DOUBT)
    def book(order: dict) -> None:
        raise AssertionError("an In Doubt order must not run")

    with connect(url) as connection, open_history(history_url) as history:
        for number in (16, 17):
            history.claim("queue:///orders", f"order-{number}", source="uuid", lease=0.001)  # a run that is abandoned at once
            connection.send("orders", {"id": number}, properties={"uuid": f"order-{number}"})
        with worker:
            wait_until(lambda: history.count_parked().messages == 2)

        result = run_python("-c", script, folder=tmp_path)

        assert result.returncode == 0, result.stderr
        decisions = {parked.id: parked.decision for parked in history.scan_parked("queue:///orders", decided=True)}
    assert decisions == {"order-16": "duplicate", "order-17": "new"}
