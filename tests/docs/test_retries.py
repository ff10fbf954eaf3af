"""A worker does what docs/guide/4-outages.md says: each cell of its table is played, and its program waits out an outage."""

from __future__ import annotations

import asyncio
import builtins
import re
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx2
import pytest

import jmsclient
from jmsclient import Delivery, Done, Retry, TriggerOptions, Worker, resolved_by
from jmsclient.testing import Jms
from jmsclient.trigger.policies.client_errors import CONNECT_FUNCTIONS, KNOWN_ERRORS
from tests.support.docs import ROOT, load_block
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PAGE = "docs/guide/4-outages.md"
TIMEOUT = 30
LOOKED_UP = "parked, until the step's lookup settles it"


def read_table() -> list[list[str]]:
    section = (
        (ROOT / PAGE).read_text(encoding="utf-8").partition("## What happens when my handler raises\n")[2].partition("\n## ")[0]
    )
    return [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")]


HEADER, *ROWS = read_table()
COLUMNS = [{"By default": {}, 'With `in_doubt="run"`': {"in_doubt": "run"}}[title] for title in HEADER[1:]]


def error_class(name: str) -> type[Exception]:
    module = httpx2 if name.startswith("httpx2.") else builtins if hasattr(builtins, name) else jmsclient
    return getattr(module, name.removeprefix("httpx2."))


def create_error(name: str) -> Exception:
    if name == "httpx2.HTTPStatusError":
        return httpx2.HTTPStatusError("failed", request=httpx2.Request("PUT", "/invoices"), response=httpx2.Response(504))
    if name == "SendError":
        return jmsclient.SendError("failed", in_doubt=["ID:1"])
    return error_class(name)("failed")


def plays(row: str) -> list[tuple[str | None, bool]]:
    """Return each error that the row names, or None for a hang, together with each kind of handler that the row covers."""
    errors = [None] if "exceeds `timeout`" in row else re.findall(r"`([\w.]+)`", row)
    assert errors, f"the row names no error: {row}"
    kinds = [True] if "is async" in row else [False] if "is a plain function" in row else [False, True]
    return [(error, is_async) for error in errors for is_async in kinds]


CELLS = [
    pytest.param(row, error, is_async, settings, cell, id=f"{number}-{error}-{'async' if is_async else 'plain'}-{title}")
    for number, (row, *cells) in enumerate(ROWS, start=1)
    for error, is_async in plays(row)
    for title, settings, cell in zip(("default", "run"), COLUMNS, cells, strict=True)
]


class Call:
    """Raises `error` the first time, or hangs if that is None. Later calls succeed."""

    def __init__(self, error: BaseException | None) -> None:
        self.error = error
        self.calls = self.lookups = 0
        self.is_hanging, self.is_released = threading.Event(), threading.Event()

    def hangs(self) -> bool:
        self.calls += 1
        if self.calls > 1:
            return False
        if self.error is not None:
            raise self.error
        self.is_hanging.set()
        return True

    def handler(self, *, is_async: bool, is_step: bool) -> Callable[..., Any]:
        def find() -> Done[None]:
            self.lookups += 1
            return Done()

        async def find_async() -> Done[None]:
            return find()

        @resolved_by(find, after=600)
        def call() -> None:
            if self.hangs():
                assert self.is_released.wait(30)
                raise httpx2.ReadTimeout("no answer")

        @resolved_by(find_async, after=600)
        async def call_async() -> None:
            if self.hangs():
                await asyncio.Event().wait()

        def handle(order: dict, delivery: Delivery) -> None:
            delivery.send("receipts", order)
            return delivery.once("call", call) if is_step else call()

        async def handle_async(order: dict, delivery: Delivery) -> None:
            delivery.send("receipts", order)
            await (delivery.once("call", call_async) if is_step else call_async())

        return handle_async if is_async else handle


def start(jms: Jms, call: Call, *, is_async: bool = False, is_step: bool = False, history: bool = True, **settings: Any) -> Worker:
    """Give a new worker one message, and let a hanging call exceed its timeout."""
    worker = Worker(history="sqlite:unused.db" if history else None)
    worker.trigger("orders", id_from="body.id" if history else None, timeout=TIMEOUT, **settings)(
        call.handler(is_async=is_async, is_step=is_step)
    )
    jms.run(worker)
    jms.send("orders", {"id": 17})
    if call.error is None:
        assert call.is_hanging.wait(30)
        jms.clock.advance(TIMEOUT + 1)
        wait_until(lambda: any(worker.triggers["orders"].counters[name] for name in ("in_doubt", "retrying", "failed")))
        call.is_released.set()
    return worker


def play(jms: Jms, call: Call, **settings: Any) -> str:
    """Let a worker handle one message, and return what happened in the table's words."""
    trigger = start(jms, call, **settings).triggers["orders"]
    jms.settled()
    seen = (
        call.calls,
        call.lookups,
        trigger.counters["parked"],
        len(jms.in_doubt),
        len(jms.dead_letters),
        len(jms.sent("receipts")),
    )
    outcomes = {
        (2, 0, 0, 0, 0, 1): "retried",
        (1, 0, 0, 0, 1, 0): "dead-lettered",
        (1, 0, 1, 1, 0, 0): "parked",
        (1, 1, 1, 0, 0, 1): LOOKED_UP,
        (1, 0, 0, 0, 0, 0): "dropped",
    }
    return outcomes.get(seen, f"calls, lookups, parkings, parked messages, dead letters and receipts: {seen}")


def play_row(jms: Jms, row: str, error: str | None, is_async: bool, **settings: Any) -> str:
    call = Call(create_error(error) if error else None)
    if "`Retry(on=…)`" in row:
        settings["retry"] = Retry(settings["retry"] or 0, on=(type(call.error),))
    return play(jms, call, is_async=is_async, is_step="inside a step" in row, **settings)


def test_table_is_found() -> None:
    assert {cell for _, *cells in ROWS for cell in cells} == {"retried", "dead-lettered", "parked", LOOKED_UP}


@pytest.mark.parametrize(("row", "error", "is_async", "settings", "cell"), CELLS)
def test_worker_does_what_the_cell_says(jms: Jms, row: str, error: str | None, is_async: bool, settings: dict, cell: str) -> None:
    assert play_row(jms, row, error, is_async, retry=5, **settings) == cell


@pytest.mark.parametrize(("row", "error", "is_async", "settings", "cell"), [each for each in CELLS if each.values[-1] == "retried"])
def test_retried_means_dead_lettered_without_retry(
    jms: Jms, row: str, error: str | None, is_async: bool, settings: dict, cell: str
) -> None:
    assert play_row(jms, row, error, is_async, retry=None, **settings) == "dead-lettered"


# -- the rare cases of docs/reference/handler-errors.md -------------------------------------------------------------------


def test_manual_lists_every_known_client() -> None:
    page = (ROOT / "docs/reference/handler-errors.md").read_text(encoding="utf-8")
    rows = [line for line in page.partition("### Known clients\n")[2].partition("\n#")[0].splitlines() if line.startswith("| ")]
    listed = {word.lower() for row in rows for word in re.findall(r"\w+", row.split("|")[1])}
    names = {entry.name for entry in KNOWN_ERRORS} | CONNECT_FUNCTIONS
    assert {name.partition(".")[0] for name in names if "." in name} <= listed


@pytest.mark.parametrize(
    ("settings", "error", "outcome"),
    [
        ({"in_doubt": "dead_letter", "is_step": True}, "ValueError", "parked"),
        ({"options": TriggerOptions(abandoned="retry")}, "TimeoutError", "retried"),
        ({"options": TriggerOptions(abandoned="retry")}, "httpx2.ReadTimeout", "dead-lettered"),
        ({"in_doubt": "acknowledge"}, "TimeoutError", "retried"),
        ({"in_doubt": "acknowledge"}, "httpx2.ReadTimeout", "dead-lettered"),
        ({"in_doubt": "acknowledge"}, "InDoubtError", "dropped"),
        ({"in_doubt": "acknowledge", "is_step": True}, "ValueError", "parked"),
        ({"on_error": "acknowledge"}, "httpx2.ReadTimeout", "dropped"),
        ({"on_error": "acknowledge"}, "TimeoutError", "parked"),
        ({"on_error": "acknowledge", "retry": None}, "TimeoutError", "dropped"),
        ({"on_error": "acknowledge", "retry": None, "is_async": True}, None, "parked"),
        ({"on_error": "acknowledge", "is_step": True}, "ValueError", "parked"),
    ],
)
def test_settings_that_change_the_table(jms: Jms, settings: dict, error: str | None, outcome: str) -> None:
    assert play(jms, Call(error_class(error)("failed") if error else None), **{"retry": 5} | settings) == outcome


@pytest.mark.parametrize("settings", [{"history": False}, {"in_doubt": "dead_letter"}], ids=["no history", "dead_letter"])
@pytest.mark.parametrize(("error", "reason"), [("httpx2.ReadTimeout", "in_doubt: timeout"), ("InDoubtError", "in_doubt: handler")])
def test_trigger_that_does_not_park_dead_letters_as_in_doubt(jms: Jms, settings: dict, error: str, reason: str) -> None:
    assert play(jms, Call(error_class(error)("failed")), retry=5, **settings) == "dead-lettered"
    assert jms.dead_letters[0].properties["JMS_jmsclient_reason"] == reason


@pytest.mark.parametrize(
    ("name", "is_from_none", "outcome"),
    [
        ("ValueError", False, "parked"),
        ("ValueError", True, "dead-lettered"),
        ("NoEffectError", False, "dead-lettered"),
        ("TransientError", False, "retried"),
    ],
)
def test_error_that_follows_a_timeout(jms: Jms, name: str, is_from_none: bool, outcome: str) -> None:
    error = error_class(name)("failed")
    error.__context__, error.__suppress_context__ = httpx2.ReadTimeout("no answer"), is_from_none
    assert play(jms, Call(error), retry=5) == outcome


@pytest.mark.parametrize("name", ["InDoubtError", "RequestTimeoutError", "TransactionInDoubtError"])
def test_unknown_outcome_is_not_retried_although_it_is_listed(jms: Jms, name: str) -> None:
    outcome = play(jms, Call(error_class(name)("failed")), retry=Retry(5, on=(error_class(name),)))
    assert outcome == ("parked" if name == "InDoubtError" else "dead-lettered")


@pytest.mark.parametrize(
    ("error", "is_async", "is_step", "in_doubt", "suspends"),
    [
        (None, False, False, "park", True),
        (None, False, True, "run", True),
        (None, True, False, "park", True),
        (None, True, True, "run", False),
        ("TimeoutError", False, False, "park", True),
        ("TimeoutError", False, True, "run", False),
        ("httpx2.ReadTimeout", False, False, "park", False),
    ],
)
def test_which_single_failure_trips_the_breaker(
    jms: Jms, error: str | None, is_async: bool, is_step: bool, in_doubt: str, suspends: bool
) -> None:
    call = Call(error_class(error)("failed") if error else None)
    worker = start(jms, call, is_async=is_async, is_step=is_step, in_doubt=in_doubt, retry=5, on_retry_failure="suspend")
    wait_until(lambda: worker.triggers["orders"].counters["parked"])
    assert worker.triggers["orders"].state == ("suspended" if suspends else "enabled")


# -- the page's program -----------------------------------------------------------------------------------------------


class Archive:
    """Answers every request with `outage` until the second health check, and refuses the invoices below 1."""

    def __init__(self, outage: int | Exception | None = None) -> None:
        self.outage = outage
        self.puts = self.health_checks = 0
        self.stored: list[str] = []

    def respond(self, request: httpx2.Request) -> httpx2.Response:
        self.puts += request.method == "PUT"
        self.health_checks += request.url.path == "/status"
        if self.outage is not None and self.health_checks < 2:
            if isinstance(self.outage, Exception):
                raise self.outage
            return httpx2.Response(self.outage)
        if request.method == "PUT" and int(request.url.path.removeprefix("/invoices/")) < 1:
            return httpx2.Response(422)
        if request.method == "PUT":
            self.stored.append(request.url.path)
        return httpx2.Response(200)


def run_program(jms: Jms, archive: Archive, folder: Path, *invoices: int) -> Worker:
    program = load_block(PAGE, "archive.py", folder)
    program.client.close()
    program.client = httpx2.Client(base_url="http://archive.test", transport=httpx2.MockTransport(archive.respond))
    worker = Worker(history="sqlite:unused.db")
    worker.include(program.router)
    jms.run(worker)
    for number in invoices:
        jms.send("invoices", {"id": number})
    return worker


@pytest.mark.parametrize("outage", [httpx2.ConnectError("refused"), httpx2.ReadTimeout("no answer"), 503], ids=repr)
def test_program_waits_out_an_outage(jms: Jms, tmp_path: Path, outage: int | Exception) -> None:
    archive = Archive(outage)
    run_program(jms, archive, tmp_path, 1, 2)

    def is_stored() -> bool:
        jms.clock.advance(10)
        return len(archive.stored) == 2

    wait_until(is_stored)
    assert (archive.stored, archive.puts, archive.health_checks) == (["/invoices/1", "/invoices/2"], 6 + 2, 2)
    assert (jms.dead_letters, jms.in_doubt) == ([], [])


def test_program_dead_letters_ten_at_each_resume_if_the_outage_is_not_retried(jms: Jms, tmp_path: Path) -> None:
    archive = Archive()
    trigger = run_program(jms, archive, tmp_path, *range(-25, 0)).triggers["invoices"]
    wait_until(lambda: trigger.state == "suspended")
    assert archive.puts == 10

    def was_monitor_called() -> bool:
        jms.clock.advance(5)
        return archive.health_checks > 0

    wait_until(was_monitor_called)
    wait_until(lambda: trigger.counters["dead_lettered"] >= 20 and trigger.state == "suspended")
    assert (archive.puts, trigger.counters["dead_lettered"]) == (20, 20)
    jms.stop()  # or the fixture's wait could skip to the next resume
    assert len(jms.dead_letters) == 20


def test_program_dead_letters_a_refused_invoice_and_goes_on(jms: Jms, tmp_path: Path) -> None:
    archive = Archive()
    run_program(jms, archive, tmp_path, 0, 1)
    assert ([dead.body for dead in jms.dead_letters], archive.stored, archive.puts) == ([{"id": 0}], ["/invoices/1"], 2)
