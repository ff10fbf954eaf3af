"""The chapters of docs/guide grow examples/parcels, and each chapter's program prints the log that the chapter shows."""

from __future__ import annotations

import importlib
import json
import logging
import re
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import ModuleType

import httpx2
import pytest

from jmsclient import Worker, connect
from jmsclient.history import SqlHistory, open_history
from jmsclient.testing import Jms
from tests.docs.test_tutorial import Reader
from tests.support.cli import CommandLine, jmsclient  # noqa: F401  a fixture
from tests.support.docs import CHAPTERS, ROOT, blocks, guide_files, patched, write_guide_files
from tests.support.fork_server import run_python
from tests.support.pytest_runner import run_pytest
from tests.support.waiting import TIMEOUT, wait_until

EXAMPLE = ROOT / "examples" / "parcels"
ASIDES = {"approvals.py"}
"""The files that a chapter shows, but that the service does not need."""
ORDER = {"id": 17, "customer": "Ada", "address": "1 Main Street"}
DAY = 86_400
slow = pytest.mark.slow

Load = Callable[..., ModuleType]


@pytest.fixture
def load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Iterator[Load]:
    """Return a function that imports a module as it is at the end of a chapter."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("DATABASE_URL", f"sqlite:///{tmp_path}/parcels.db")
    monkeypatch.setenv("JMSCLIENT_HISTORY", "sqlite:history.db")
    caplog.set_level(logging.INFO, "jmsclient")
    names = [Path(name).stem for name in guide_files() if name.endswith(".py")]
    for name in names:
        monkeypatch.delitem(sys.modules, name, raising=False)

    def load(chapter: int, name: str = "app") -> ModuleType:
        write_guide_files(tmp_path, chapter)
        importlib.invalidate_caches()
        return importlib.import_module(name)

    yield load
    for module in [sys.modules.pop(name) for name in names if name in sys.modules]:
        for resource, close in (("history", "close"), ("engine", "dispose"), ("client", "close")):
            getattr(getattr(module, resource, None), close, lambda: None)()


def worker_of(module: ModuleType) -> Worker:
    worker = Worker(name="parcels")
    worker.include(module.router)
    return worker


def answer_with(module: ModuleType, respond: Callable[[httpx2.Request], httpx2.Response]) -> None:
    module.client.close()
    module.client = httpx2.Client(base_url="http://provider.test", transport=httpx2.MockTransport(respond))


def assert_shows_log(chapter: int, printed: Callable[[], str]) -> None:
    """Wait until the chapter's log has been printed. An indented line continues the previous one, and `…` stands for any text."""
    (shown,) = [block.text for block in blocks(CHAPTERS[chapter - 1]) if "log" in block.words]
    lines = re.sub(r"\n +", " ", shown).splitlines()
    pattern = r"(?s:.*)".join("(?s:.*?)".join(map(re.escape, line.split("…"))) for line in lines)
    wait_until(lambda: re.search(pattern, re.sub(" +", " ", printed())), TIMEOUT, message=printed)


def log_of(caplog: pytest.LogCaptureFixture) -> Callable[[], str]:
    return lambda: "\n".join(f"{record.levelname} {record.name}: {record.getMessage()}" for record in caplog.records)


def test_chapters_grow_the_example() -> None:
    example = {path.name: path.read_text(encoding="utf-8") for path in EXAMPLE.iterdir() if path.suffix in (".py", ".toml")}
    assert {name: text for name, text in guide_files().items() if name not in ASIDES} == example


def test_each_chapter_ends_with_its_risks() -> None:
    last_headings = [re.findall(r"^## (.+)", page.read_text(encoding="utf-8"), re.MULTILINE)[-1] for page in CHAPTERS]
    assert last_headings
    assert [heading for heading in last_headings if not heading.startswith("What can still lose")] == []


@pytest.mark.parametrize("text", ["", "a\na\n"], ids=["no match", "two matches"])
def test_diff_that_does_not_match_once_is_refused(text: str) -> None:
    with pytest.raises(AssertionError, match="exactly once"):
        patched(text, " a\n+b\n")


@slow
@pytest.mark.parametrize(("chapter", "order"), [(1, 16), (2, 17)])
def test_first_session_books_the_order_once(jmsclient: CommandLine, chapter: int, order: int) -> None:  # noqa: F811
    write_guide_files(jmsclient.folder, chapter)
    reader = Reader(jmsclient)
    for block in blocks(CHAPTERS[chapter - 1]):
        if block.language == "shell":
            for line in block.text.splitlines():
                reader.type(line)
        elif block.language == "text" and "log" not in block.words:
            reader.expect_output(block.text.splitlines())
    if chapter == 1:
        assert_shows_log(1, jmsclient.started[-1].text)
    assert sum(worker.text().count(f"booking order {order}") for worker in jmsclient.started) == 1


@slow
def test_order_is_booked_once_or_parked_after_any_crash(jms: Jms, load: Load) -> None:
    app, booked, outcomes = load(2), [], set()
    app.print = lambda text, flush: booked.append(text)

    def check(scenario: Jms) -> None:
        outcomes.add((len(booked), len(scenario.in_doubt)))

    jms.crash_everywhere(app.worker, [("orders", ORDER | {"id": 18})] * 2, prepare=booked.clear, check=check, inside=[app.book])
    assert outcomes == {(1, 0), (0, 1), (1, 1)}


@slow
def test_crashed_order_is_parked(jms: Jms, load: Load, caplog: pytest.LogCaptureFixture) -> None:
    with open_history("sqlite:history.db", namespace="parcels") as history:
        history.claim("queue:///orders", "18", source="key", lease=0.001)  # a run that is abandoned at once
        jms.run(load(2).worker, history=history)
        jms.send("orders", ORDER | {"id": 18})
        assert [parked.reason for parked in jms.in_doubt] == ["abandoned"]
        jms.stop()
    assert_shows_log(2, log_of(caplog))


@slow
def test_history_remembers_an_order_for_seven_days(jms: Jms, load: Load) -> None:
    app, booked, totals = load(2), [], []
    app.print = lambda text, flush: booked.append(text)
    jms.run(app.worker)
    for days in (0, 6, 2):
        jms.clock.advance(days * DAY)
        jms.send("orders", ORDER)
        jms.settled()
        totals.append(len(booked))
    assert totals == [1, 1, 2]


@slow
def test_killed_transaction_runs_again(jmsclient: CommandLine) -> None:  # noqa: F811
    write_guide_files(jmsclient.folder, 3)
    assert run_python("database.py", folder=jmsclient.folder).returncode == 0
    jmsclient.write("crash.py", guide_files(3)["app.py"] + "    import os\n    os.kill(os.getpid(), 9)\n")
    reader = Reader(jmsclient)
    reader.type(f"jmsclient send orders '{json.dumps(ORDER | {'id': 18})}'")
    reader.type("jmsclient run crash:worker")

    worker = jmsclient.start("run", "app:worker")

    assert_shows_log(3, worker.text)
    with closing(sqlite3.connect(jmsclient.folder / "parcels.db")) as database:
        wait_until(lambda: database.execute("SELECT id FROM orders").fetchall() == [(18,)])
    assert "WARNING" not in worker.text()


@slow
def test_outage_of_the_archive(jms: Jms, load: Load, caplog: pytest.LogCaptureFixture) -> None:
    archive, statuses = load(4, "archive"), [503] * 6
    answer_with(archive, lambda request: httpx2.Response(statuses.pop() if statuses else 200))
    jms.run(worker_of(archive))
    jms.send("invoices", ORDER)
    jms.settled()
    assert_shows_log(4, log_of(caplog))


@slow
@pytest.mark.parametrize(("chapter", "numbers"), [(5, [17]), (6, [17, 18])])
def test_lost_answer_of_the_carrier(
    jms: Jms, load: Load, caplog: pytest.LogCaptureFixture, chapter: int, numbers: list[int]
) -> None:
    shipments, posts = load(chapter, "shipments"), []
    shipments.print = lambda text, flush: None

    def respond(request: httpx2.Request) -> httpx2.Response:
        if request.method == "GET":
            return httpx2.Response(200, json=[{"reference": "A1"}])
        posts.append(request.url.path)
        return httpx2.Response(503 if len(posts) == 1 else 200, json={"reference": "A1"})

    answer_with(shipments.carrier, respond)
    for number in numbers:
        jms.send("shipments", ORDER | {"id": number})
    jms.run(worker_of(shipments))
    assert (jms.in_doubt, posts) == ([], ["/labels", "/pickups"] * len(numbers))
    assert_shows_log(chapter, log_of(caplog))


@slow
def test_eight_customers_run_at_once_and_each_in_order(jms: Jms, load: Load) -> None:
    shipments, eight_running = load(7, "shipments"), threading.Barrier(8)

    def respond(request: httpx2.Request) -> httpx2.Response:
        eight_running.wait(TIMEOUT)
        return httpx2.Response(200, json={"reference": "A1"})

    answer_with(shipments.carrier, respond)
    for number in range(16):
        jms.send("shipments", ORDER | {"id": number, "customer": "ABCDEFGH"[number // 2]})
    jms.run(worker_of(shipments))
    shipped = [message.body["id"] for message in jms.sent("shipped")]
    assert sorted(shipped, key=lambda number: number // 2) == list(range(16))


@slow
def test_whole_service_ships_an_order_after_its_queue_was_paused(jms: Jms, load: Load, caplog: pytest.LogCaptureFixture) -> None:
    app, requests = load(len(CHAPTERS)), []
    app.orders.create(app.engine)

    def respond(request: httpx2.Request) -> httpx2.Response:
        requests.append(request.url.path)
        return httpx2.Response(200, json={"reference": "A1"})

    answer_with(app.archive, respond)
    answer_with(app.shipments.carrier, respond)
    with SqlHistory(app.engine, namespace="parcels") as history, connect(jms.url) as connection:
        jms.run(app.worker, history=history)
        connection.administration.pause_production("shipments")
        jms.send("orders", ORDER)
        assert_shows_log(7, log_of(caplog))
        wait_until(lambda: requests == ["/invoices/17"])

        connection.administration.resume_production("shipments")

        (shipped,) = wait_until(lambda: jms.messages("shipped"))
        assert shipped.body == {"id": 17, "label": "A1", "pickup": "A1"}
        jms.settled()
        jms.stop()
    with open_history("sqlite:parcels.db", namespace="parcels") as history:  # as the commands and a report open it
        assert [report.state for report in history.report("shipments", [17])] == ["completed"]


@slow
def test_two_triggers_send_in_one_order(jms: Jms, load: Load) -> None:
    approvals = load(7, "approvals")
    jms.isolate(approvals.worker)
    jms.run(approvals.worker)
    for number, queue in enumerate(["orders", "approvals"] * 2):
        jms.send(queue, ORDER | {"id": number})
        jms.settled()
    assert [message.body["id"] for message in jms.sent("shipments")] == [0, 1, 2, 3]
    jms.stop()


@slow
def test_feed_without_non_persistent_warns(jmsclient: CommandLine) -> None:  # noqa: F811
    write_guide_files(jmsclient.folder)
    jmsclient.write("positions.py", guide_files()["positions.py"].replace('non_persistent="bypass",', ""))
    assert_shows_log(8, jmsclient.start("run", "app:worker").text)


@slow
def test_feed_reads_ahead_and_the_commands_find_the_service(jmsclient: CommandLine) -> None:  # noqa: F811
    write_guide_files(jmsclient.folder)
    explained = jmsclient("explain", "app:worker")
    assert explained.returncode == 0, explained.stderr
    assert [name for name in ("orders", "invoices", "shipments", "positions") if name not in explained.stdout] == []

    (worker := jmsclient.start("run", "app:worker")).wait_for("Read ahead is used")
    (send,) = [block.text for block in blocks(CHAPTERS[7]) if block.language == "shell"]
    Reader(jmsclient).type(send)

    worker.wait_for("van 3 is at km 12", 10)
    assert "WARNING" not in worker.text()


@slow
def test_crash_test_finds_a_call_outside_a_step(tmp_path: Path) -> None:
    write_guide_files(tmp_path)
    faulty = re.sub(r'delivery\.once\("\w+", carrier\.post, ', "carrier.post(", guide_files()["shipments.py"])
    (tmp_path / "shipments.py").write_text(faulty, encoding="utf-8")
    report = run_pytest(tmp_path, "-k", "repeats_no_call")
    assert_shows_log(9, lambda: report)
