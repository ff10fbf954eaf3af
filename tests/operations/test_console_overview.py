"""Tests the console's overview of all workers that share a history, and `jmsclient top` (OP-9 to OP-11)."""

from __future__ import annotations

import asyncio
import io
import json
import logging
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from jmsclient import DestinationStatistics, HistoryUnavailableError, Retry, Worker, connect
from jmsclient.cli.main import main
from jmsclient.cli.top_view import render_overview
from jmsclient.events import is_event_enabled
from jmsclient.history.notices import HEARTBEATS
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.destinations import CHART_STEP, OTHERS_PER_SAMPLE, Chart, DestinationMetrics
from jmsclient.operations.console.problems import find_problems
from jmsclient.operations.console.service import create_service
from jmsclient.worker.status import status_of
from jmsclient.worker.worker import current_run
from tests.support.shop import TOKEN, Shop
from tests.support.waiting import wait_until


@pytest.mark.slow
@pytest.mark.rule("OP-10")
def test_console_shows_and_controls_all_workers_of_a_history(shop: Shop) -> None:
    other = shop.start_worker(concurrency=3)
    shop.send("order-1")
    now = shop.poll("now", lambda now: len(now["workers"]) == 2 and now["triggers"][0]["median"] and not now["problems"])
    assert (now["headline"], now["triggers"][0]["concurrency"]) == ("All is well", 4)
    assert shop.act("suspend", "book")["whole"]
    wait_until(lambda: {worker.triggers["book"].state for worker in (shop.worker, other)} == {"suspended"})
    later = shop.start_worker()
    assert shop.wait_for_problem("book is suspended in 2 of 3 workers")["label"] == "Resume"
    assert shop.act("resume_trigger", "book")["whole"]
    wait_until(lambda: other.triggers["book"].running)
    later.stop()
    shop.poll("now", lambda now: len(now["workers"]) == 2 and "book: resumed. (ada)" in [entry["text"] for entry in now["log"]])
    assert shop.act("suspend", "fly")["refused"] == [["fly", "no worker runs this trigger"]]


@pytest.mark.rule("OP-10")
def test_unresponsive_worker_and_undelivered_action_are_reported(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("jmsclient.worker.status.MIN_HEARTBEAT_TIMEOUT", 0.0)
    status = status_of(current_run(shop.worker)) | {"run": "far", "owner": "far:7"}
    shop.history.notices.post(HEARTBEATS, "far", json.dumps({"status": status, "interval": 0.0, "answers": {}}), 600)
    shop.history.notices.post(HEARTBEATS, "rubbish", "[", 600)
    assert shop.wait_for_problem("Worker far:7 is not responding")["level"] == "wrong"
    assert shop.act("suspend", "book")["text"] == "book: suspended. Not applied everywhere: far:7: no response."


@pytest.mark.slow
@pytest.mark.rule("OP-11")
@pytest.mark.usefixtures("every_run_is_long")
def test_freeing_hung_handler_parks_its_message_and_runs_later_messages(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop(lease=1.0)
    shop.send("hanging", hangs=True)
    shop.send("behind")
    now = shop.poll("now", lambda now: any("is still in charge() at shop.py:" in problem["text"] for problem in now["problems"]))
    assert "book: processing is stuck" in [problem["title"] for problem in now["problems"]]
    assert shop.act("free", "book", tokens=[now["triggers"][0]["long_runs"][0]["token"]])["whole"]
    shop.wait_for_problem("1 message is In Doubt")
    wait_until(lambda: shop.booked == ["behind"])
    (parked,) = shop.get("in-doubt")["items"]
    shop.poll("message", lambda message: "no outcome was recorded" in str(message["steps"]), key=parked["key"])
    shop.unblock.set()  # the handler finishes late, which resolves the In Doubt entry
    shop.poll("now", lambda now: not now["problems"])
    assert shop.booked == ["behind", "hanging"]


@pytest.mark.rule("OP-11")
@pytest.mark.usefixtures("every_run_is_long")
@pytest.mark.slow
def test_freeing_hung_handler_does_not_resume_trigger_suspended_by_retry_failure(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop(concurrency=2, retry=Retry(0, on=(KeyError,)), on_retry_failure="suspend")
    trigger = shop.worker.triggers["book"]
    shop.send("hanging", hangs=True)
    (run,) = shop.poll("now", lambda now: now["triggers"][0]["long_runs"])["triggers"][0]["long_runs"]
    shop.send("failing", fails="key")
    wait_until(lambda: trigger.reason == "retry_failure")
    shop.bug_fixed = True
    assert shop.act("free", "book", tokens=[run["token"]])["whole"]
    wait_until(lambda: trigger.reason or shop.booked)
    assert (trigger.reason, shop.booked) == ("retry_failure", [])
    shop.act("resume_trigger", "book")
    wait_until(lambda: shop.booked == ["failing"])


@pytest.mark.rule("OP-11")
@pytest.mark.usefixtures("every_run_is_long")
@pytest.mark.slow
def test_freeing_ends_only_that_handlers_lease_and_disables_nothing(open_shop: Callable[..., Shop], tmp_path: Path) -> None:
    shop = open_shop(concurrency=2, lease=300)
    shop.send("freed", "kept", hangs=True)
    runs = shop.poll("now", lambda now: len(now["triggers"][0]["long_runs"]) == 2)["triggers"][0]["long_runs"]
    assert shop.act("free", "book", tokens=[run["token"] for run in runs if run["id"] == "freed"])["whole"]
    wait_until(lambda: "freed" in [parked.id for parked in shop.history.in_doubt()])
    assert shop.history.lookup("book", "kept", source="uuid").lease_alive
    journal = tmp_path / "journal.jsonl"
    wait_until(lambda: "has new handlers" in journal.read_text(encoding="utf-8"))
    assert '"event": "disabled"' not in journal.read_text(encoding="utf-8")


@pytest.mark.rule("OP-11")
def test_resume_action_does_not_restart_a_stopping_worker(shop: Shop) -> None:
    trigger = shop.worker.triggers["book"]
    trigger.disable()
    shop.worker.request_stop()
    shop.act("resume_trigger", "book")
    wait_until(lambda: not trigger.pipelines)


@pytest.mark.rule("OP-9")
@pytest.mark.usefixtures("every_run_is_long")
@pytest.mark.parametrize("kind", ["async", "batch"])
def test_status_shows_code_location_of_slow_async_and_batch_handlers(shop: Shop, kind: str) -> None:
    started = threading.Event()

    async def charge() -> None:
        asyncio.get_running_loop().call_soon(started.set)
        while not shop.unblock.is_set():
            await asyncio.sleep(0.1)

    async def handle_async(body: str) -> None:
        await charge()

    def handle_batch(bodies: list[str]) -> None:
        started.set()
        shop.charge()

    worker = Worker(shop.url)
    worker.trigger("slow", batch=1 if kind == "async" else 2, concurrency=2)(handle_async if kind == "async" else handle_batch)
    with worker:
        shop.session.create_producer("slow").send("x")
        wait_until(started.is_set)
        wait_until(lambda: [run["where"][:8] for run in status_of(current_run(worker))["triggers"][0]["long_runs"]] == ["charge()"])
        shop.unblock.set()


@pytest.mark.rule("OP-9")
def test_unresponsive_history_is_reported_and_other_data_stays_visible(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []

    def hang(*_: object) -> None:
        calls.append(1)
        shop.unblock.wait()
        raise HistoryUnavailableError("connection refused")

    monkeypatch.setattr("jmsclient.operations.console.polled_query.RESPONSE_TIMEOUT", 0.1)
    monkeypatch.setattr(shop.worker.triggers["book"].declaration.history, "count_parked", hang)
    assert shop.wait_for_problem("The history is not responding")["text"].startswith("No response for")
    now = shop.poll("now", lambda now: calls and now["destinations"]["items"] and now["triggers"])
    assert (now["counts"]["in_doubt"], calls) == (None, [1])
    shop.unblock.set()
    shop.poll("now", lambda now: "connection refused" in now["history"]["error"])


@pytest.mark.slow
@pytest.mark.rule("OP-9")
def test_console_leaves_debug_events_disabled_and_releases_store_when_worker_stops(tmp_path: Path) -> None:
    worker = Worker(f"embedded:?store={tmp_path / 'shop.db'}")

    @worker.trigger("orders")
    def book(order: str) -> None: ...

    before = is_event_enabled("trigger", logging.DEBUG)
    with closing(create_service(worker)) as service:
        assert service.now()["destinations"]["error"]
        assert not list(tmp_path.iterdir())
        with worker:
            wait_until(lambda: service.now()["destinations"]["items"] or threading.Event().wait(0.1))
            assert is_event_enabled("trigger", logging.DEBUG) == before  # Enabling the debug events would slow down every message.
        wait_until(lambda: not (tmp_path / "shop.db.sock").exists())


@pytest.mark.rule("OP-9")
def test_charts_are_updated_without_viewers(open_shop: Callable[..., Shop], monkeypatch: pytest.MonkeyPatch) -> None:
    added = []
    monkeypatch.setattr("jmsclient.operations.console.service.POLL_INTERVAL", 0.02)
    monkeypatch.setattr("jmsclient.operations.console.service.CHART_STEP", 0.02)
    monkeypatch.setattr(Chart, "add", lambda *sample: added.append(sample) or {})
    open_shop()
    wait_until(lambda: len(added) > 4)


@pytest.mark.rule("OP-9")
def test_chart_shows_gaps_and_detects_a_growing_queue(shop: Shop) -> None:
    now, chart = shop.poll("now", lambda now: len(now["destinations"]["items"]) == 2 and not now["problems"]), Chart()

    def titles(point: int, waiting: int, received: int) -> list[str]:
        row.update(chart.add(DestinationStatistics(messages_current=waiting, messages_received=received), point * CHART_STEP))
        return [problem.title for problem in find_problems(now, [row])]

    row = now["destinations"]["items"][1]
    assert [titles(point, 100 * point, 300 * point) for point in range(5)] == [[], [], [], [], ["orders is growing"]]
    assert (row["rate_in"], row["rate_out"]) == (15.0, 10.0)
    assert titles(6, 0, 0) == []  # the broker restarted and reset its counters
    assert (row["chart"]["waiting"][-3:], row["rate_in"]) == ((400, None, 0), None)
    row["blocked_senders"] = 1
    assert titles(7, 0, 0) == ["orders is full"]


@pytest.mark.rule("OP-9")
def test_top_omits_the_columns_that_the_broker_does_not_report(shop: Shop) -> None:
    def headings(overview: dict[str, Any]) -> list[str]:
        screen = Console(width=200, file=io.StringIO(), record=True)
        screen.print(render_overview(overview))
        return next(line for line in screen.export_text().splitlines() if line.startswith("destination")).split()

    shop.make_in_doubt("order-1")
    shop.wait_for_problem("In Doubt")
    overview = shop.get("now")
    assert {"waiting", "in/s", "in-flight"} <= set(headings(overview))
    for destination in overview["destinations"]["items"]:
        destination.update(exists=True, messages_current=1, messages_received=None, messages_pending=None)
    assert headings(overview) == ["destination", "10", "minutes", "waiting"]


@pytest.mark.rule("OP-9")
def test_top_prints_the_same_problems_as_the_page(
    shop: Shop, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.make_in_doubt("order-1")
    shop.connection.administration.create_queue("[red]x")
    problem = shop.wait_for_problem("In Doubt")
    monkeypatch.setenv("JMSCLIENT_HTTP_TOKENS", f"ada:{TOKEN}")

    def shown() -> bool:
        assert main(["top", shop.address]) == 0
        text = capsys.readouterr().out
        return all(words in text for words in ("1 error", problem["title"], problem["text"], "[red]x", "0 of 1"))

    wait_until(shown)
    assert main(["top", shop.address, "--format", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["name"] == shop.name
    monkeypatch.setenv("JMSCLIENT_HTTP_TOKENS", f"eve:{TOKEN}x")
    for arguments, code, expected in (([shop.address], 2, "rejected this token"), (["1"], 1, "--http?"), ([], 2, "ADDRESS")):
        assert main(["top", *arguments]) == code
        assert expected in capsys.readouterr().err


@pytest.mark.rule("OP-9")
@pytest.mark.parametrize(
    ("meanwhile", "rounds"), [("nothing", [1, 2, 3]), ("an act", [3, 3, 3]), ("a long time", [3, 3, 3])], ids=str
)
def test_consumed_queues_are_always_sampled_and_others_in_rotation(
    monkeypatch: pytest.MonkeyPatch, meanwhile: str, rounds: list[int]
) -> None:
    monkeypatch.setattr("jmsclient.operations.console.destinations.CACHE_TTL", 0.0 if meanwhile == "a long time" else 600.0)
    with closing(Deployment("shop", lambda: connect("embedded:turns?private=yes"), {})) as deployment:
        metrics, session = DestinationMetrics(deployment), deployment.connection().create_session()
        metrics.consumed = frozenset({"queue:///ours"})
        names = ["ours", *(f"other-{number}" for number in range(3 * OTHERS_PER_SAMPLE))]
        for name in names:
            deployment.connection().administration.create_queue(name)
        assert {row["name"] for row in metrics.sample().values()} >= set(names)
        for name in names:
            session.create_producer(name).send("x")
        if meanwhile == "an act":
            metrics.expire()
        seen = [sum(row["messages_current"] for row in metrics.sample().values()) for _ in rounds]
    assert seen == [1 + turn * OTHERS_PER_SAMPLE for turn in rounds]


@pytest.mark.rule("OP-9")
def test_topic_row_shows_the_backlog_of_the_workers_own_subscription(open_shop: Callable[..., Shop]) -> None:
    shop = open_shop(queue="topic:///orders", subscription="billing")
    shop.session.create_shared_durable_consumer(shop.queue, "shipping").close()
    shop.worker.triggers["book"].disable()
    shop.send("1", "2")

    def backlog(now: Any) -> list[object]:
        return [(row["messages_current"], row["subscriptions"]) for row in now["destinations"]["items"] if row["key"] == shop.queue]

    shop.poll("now", lambda now: backlog(now) == [(2, {"billing": 2})])


@pytest.mark.rule("OP-10")
def test_worker_of_the_previous_release_is_shown(shop: Shop) -> None:
    status = status_of(current_run(shop.worker)) | {"run": "far", "owner": "far:7"}
    for trigger in status["triggers"]:
        del trigger["suspension"]
    shop.history.notices.post(HEARTBEATS, "far", json.dumps({"status": status, "interval": 600.0, "answers": {}}), 600)
    shop.poll("now", lambda now: len(now["workers"]) == 2 and now["triggers"][0]["concurrency"] == 2)
