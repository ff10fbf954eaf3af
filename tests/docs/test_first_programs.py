"""The first programs of the guides on duplicates, parked messages, histories and concurrency do what their pages say."""

from __future__ import annotations

import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from jmsclient import Worker, connect
from jmsclient.history import open_history
from jmsclient.testing import Jms
from tests.docs.test_tutorial import Reader
from tests.support.cli import (
    CommandLine,
    jmsclient,  # noqa: F401
)
from tests.support.docs import ROOT, blocks, load_block
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.slow
DAY = 86_400


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("page", ["exactly-once.md", "parked-messages.md"])
def test_first_session_books_the_order_once(jmsclient: CommandLine, page: str) -> None:  # noqa: F811
    page_blocks = blocks(ROOT / "docs/howto" / page)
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


def test_order_is_booked_once_or_parked_after_any_crash(jms: Jms) -> None:
    app = load_block("docs/howto/exactly-once.md", "app.py", Path.cwd())
    booked, outcomes = [], set()
    app.print = lambda text, flush: booked.append(text)

    def check(scenario: Jms) -> None:
        outcomes.add((len(booked), len(scenario.in_doubt)))

    jms.crash_everywhere(app.worker, [("orders", {"id": 17})] * 2, prepare=booked.clear, check=check, inside=[app.book])
    assert outcomes == {(1, 0), (0, 1), (1, 1)}


def test_history_remembers_an_order_for_seven_days(jms: Jms) -> None:
    app = load_block("docs/howto/history.md", "app.py", Path.cwd())
    booked, totals = [], []
    app.print = lambda text, flush: booked.append(text)
    jms.run(app.worker, history="memory:")
    for days in (0, 6, 2):
        jms.clock.advance(days * DAY)
        jms.send("orders", {"id": 17})
        jms.settled()
        totals.append(len(booked))
    assert totals == [1, 1, 2]


def test_eight_customers_run_at_once_and_each_in_order(jms: Jms) -> None:
    app = load_block("docs/howto/concurrency.md", "app.py", Path.cwd())
    booked, eight_running = [], threading.Barrier(8)
    app.time = SimpleNamespace(sleep=lambda seconds: eight_running.wait(TIMEOUT))
    app.print = lambda text, flush: booked.append(text)
    orders = [{"id": number, "customer": "ABCDEFGH"[number // 2]} for number in range(16)]
    for order in orders:
        jms.send("orders", order)
    jms.run(app.worker)
    jms.settled()
    by_customer = sorted(booked, key=lambda text: text[-1])
    assert by_customer == [f"booked order {order['id']} for {order['customer']}" for order in orders]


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
