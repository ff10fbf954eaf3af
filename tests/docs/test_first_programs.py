"""The drill for parked messages, and the case in which `in_doubt` breaks the order, work as their pages say."""

from __future__ import annotations

from pathlib import Path

import pytest

from jmsclient import Worker, connect
from jmsclient.history import open_history
from tests.docs.test_tutorial import Reader
from tests.support.cli import (
    CommandLine,
    jmsclient,  # noqa: F401
)
from tests.support.docs import ROOT, blocks
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_first_session_books_the_order_once(jmsclient: CommandLine) -> None:  # noqa: F811
    page_blocks = blocks(ROOT / "docs/howto/parked-messages.md")
    last_output = max(block.line for block in page_blocks if block.language == "text")
    reader = Reader(jmsclient)
    for block in [block for block in page_blocks if block.line <= last_output]:
        if block.file is not None:
            jmsclient.write(block.file, block.text)
        elif block.language == "shell":
            for line in block.text.splitlines():
                reader.type(line)
        else:
            reader.expect_output(block.text.splitlines())
    assert sum(worker.text().count("booking order 17") for worker in jmsclient.started) == 1


@pytest.mark.parametrize("settings", [{}, {"concurrency": 8, "order_by": "body.customer"}], ids=["serial", "order_by"])
def test_later_messages_overtake_one_that_in_doubt_redelivers(settings: dict) -> None:
    url, history_url = "embedded:overtaking?private=yes", "sqlite:history.db"
    worker, booked = Worker(url, history=history_url), []

    @worker.trigger("orders", id_from="body.id", in_doubt="redeliver", **settings)
    def book(order: dict) -> None:
        booked.append(order["id"])

    with connect(url) as connection, open_history(history_url) as history:
        history.claim("queue:///orders", "1", source="key", lease=0.001)  # a run that is abandoned at once
        for number in (1, 2, 3):
            connection.send("orders", {"id": number, "customer": "Ada"})
        with worker:
            wait_until(lambda: len(booked) == 2)
    assert booked == [2, 3]
