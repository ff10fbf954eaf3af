"""The script in docs/howto/parked-messages.md decides parked messages. The code block test runs it only on an empty history."""

from __future__ import annotations

from pathlib import Path

import pytest

from jmsclient import InDoubtError, Worker, connect
from jmsclient.history import open_history
from tests.support.docs import ROOT, blocks
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_script_completes_only_booked_orders_whose_worker_crashed(tmp_path: Path) -> None:
    (script,) = [block.text for block in blocks(ROOT / "docs/howto/parked-messages.md") if "history.decide" in block.text]
    url, history_url = "embedded:in-doubt-howto?private=yes", f"sqlite:{tmp_path / 'history.db'}"
    worker = Worker(url, name="shop", history=history_url)

    @worker.trigger("orders", id_from="body.id")
    def book(order: dict) -> None:
        raise InDoubtError("the database did not answer")

    with connect(url) as connection, open_history(history_url, namespace="shop") as history:
        for number in (16, 17):  # the booking of order 17 may still be on its way
            history.claim("queue:///orders", str(number), source="key", lease=0.001)  # a run that is abandoned at once
        for order in ({"id": 16}, {"id": 17}, {"id": 18}, {"id": 18, "correction": True}):
            connection.send("orders", order)
        with worker:
            wait_until(lambda: history.count_parked().messages == 4)

        result = run_python("-c", script.replace("{16}", "{16, 18}"), folder=tmp_path)

        assert result.returncode == 0, result.stderr
        decisions = {parked.id: parked.decision for parked in history.scan_parked("queue:///orders", decided=True)}
        undecided = sorted(parked.reason for parked in history.scan_parked("queue:///orders"))
    assert (decisions, undecided) == ({"16": "duplicate"}, ["abandoned", "handler", "id_reused"])
