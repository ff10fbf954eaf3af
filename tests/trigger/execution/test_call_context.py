"""Tests that a handler's log records include the trigger, the message id and the attempt (TR-74)."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from jmsclient import HandlerLogFilter, Message, MessageKind, ResolverRequest, Retry, Status, TransientError, Worker
from jmsclient.instrumentation import instruments
from jmsclient.message import PlainContent
from jmsclient.testing import Jms, ScriptedBackend
from tests.support.fork_server import run_python
from tests.support.waiting import wait_until

log = logging.getLogger("shop")


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    written: list[str] = []
    monkeypatch.setattr(instruments, "log_context", False)  # monkeypatch restores the flag after the test
    handler = logging.Handler()
    handler.addFilter(HandlerLogFilter())
    handler.setFormatter(logging.Formatter("%(message)s %(jms_trigger)s %(jms_message_id)s %(jms_attempt)s"))
    monkeypatch.setattr(handler, "emit", lambda record: written.append(handler.format(record)))
    log.addHandler(handler)
    yield written
    log.removeHandler(handler)


def plain(message: Message) -> None:
    log.warning(message.message_id)
    raise TransientError("busy")


async def through_a_thread(message: Message) -> None:
    await asyncio.to_thread(plain, message)


@pytest.mark.rule("TR-74")
@pytest.mark.parametrize("settings", [{}, {"concurrency": 3}, {"transacted": True}], ids=str)
@pytest.mark.parametrize("handler", [plain, through_a_thread])
def test_log_record_includes_trigger_message_id_and_attempt(
    jms: Jms, lines: list[str], handler: Any, settings: dict[str, Any]
) -> None:
    worker = Worker()
    worker.trigger("orders", name="book", retry=Retry(1, first=0.001), **settings)(handler)
    jms.run(worker)
    ids = [jms.send("orders") for _ in range(3)]
    assert len(jms.dead_letters) == 3
    log.warning("elsewhere")
    assert sorted(lines) == [
        *(f"{message_id} book {message_id} {attempt}" for message_id in ids for attempt in (1, 2)),
        "elsewhere - - -",
    ]


@pytest.mark.rule("TR-74")
def test_batch_log_record_includes_all_message_ids(jms: Jms, lines: list[str]) -> None:
    worker = Worker()

    @worker.trigger("orders", name="book", batch=3)
    def book(messages: list[Message]) -> None:
        log.warning("batch")

    ids = [jms.send("orders") for _ in range(3)]
    jms.run(worker)
    jms.settled()
    assert ",".join(line.split()[2] for line in lines) == ",".join(ids)


@pytest.mark.rule("TR-74")
def test_resolver_log_record_includes_the_trigger_and_the_escaped_message_id(backend: ScriptedBackend, lines: list[str]) -> None:
    def resolve(request: ResolverRequest) -> Status:
        log.warning("asked")
        return Status.DUPLICATE

    worker = Worker(backend.url)
    worker.trigger("orders", name="book", resolver=resolve)(plain)
    with worker:
        backend.deliver("orders", PlainContent(kind=MessageKind.TEXT, body="", message_id="a\nERROR"), delivery_count=2)
        wait_until(lambda: lines)
    assert lines == ["asked book a\\nERROR 1"]


APP = """
import logging, jmsclient
worker = jmsclient.Worker("embedded:")
connection = jmsclient.connect("embedded:")
print(connection.create_session().create_producer("orders").send("tea"))

@worker.trigger("orders", name="book")
def book() -> None:
    logging.info("booked")
    worker.request_stop()
"""


@pytest.mark.rule("TR-74")
@pytest.mark.parametrize("form", ["text", "json"])
def test_run_command_adds_log_context_automatically(tmp_path: Path, form: str) -> None:
    (tmp_path / "app.py").write_text(APP)
    done = run_python("-m", "jmsclient", "run", "app:worker", "--log-format", form, folder=tmp_path)
    (line,) = [line for line in done.stderr.splitlines() if "booked" in line]
    if form == "json":
        assert json.loads(line).items() >= {"trigger": "book", "message_id": done.stdout.strip(), "attempt": 1}.items()
    else:
        assert line.endswith(f"booked [trigger book, message {done.stdout.strip()}, attempt 1]")
