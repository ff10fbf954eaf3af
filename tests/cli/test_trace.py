"""`jmsclient trace ID` prints a message's timeline from the journals, the broker and the history."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

import jmsclient as library
from jmsclient import Worker, WorkerOptions
from jmsclient.history import open_history
from jmsclient.history.tokens import new_token
from jmsclient.message import MessageKind, PlainContent
from jmsclient.message.envelope import encode
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from tests.support.cli import CommandLine

Q = "queue:///orders"
URL = ("--url", "embedded:?store=shop.db")
HISTORY = ("--history", "sqlite:history.db")
JOURNAL = ("--journal", "journal.jsonl")


def run_worker(folder: Path, *messages: tuple[str, str | None]) -> list[str]:
    """Send the (body, uuid) pairs, run a worker until it has acknowledged them all, and return the message ids."""
    options = WorkerOptions(journal=folder / "journal.jsonl")
    worker = Worker(f"embedded:?store={folder / 'shop.db'}", history=f"sqlite:{folder / 'history.db'}", options=options)

    @worker.trigger("orders")
    def book(body: str) -> None:
        if body == "bad":
            raise KeyError("no such seat")

    with worker, library.connect(f"embedded:?store={folder / 'shop.db'}") as connection:
        producer = connection.create_session().create_producer("orders")
        ids = [producer.send(body, properties={"uuid": uuid} if uuid else None) for body, uuid in messages]
        wait_until(lambda: (folder / "journal.jsonl").read_text().count('"event": "acknowledged"') >= len(messages))
    return [str(message_id) for message_id in ids]


def trace(jmsclient: CommandLine, id_: str, *sources: str) -> list[dict[str, Any]]:
    result = jmsclient("trace", id_, *sources, "--format", "json")
    assert result.returncode == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]


def events_from(steps: list[dict[str, Any]], by: str) -> list[str]:
    return [step["what"] for step in steps if step["told_by"] == by]


@pytest.mark.slow
def test_failed_message_is_traced_to_the_dead_letter_queue(jmsclient: CommandLine) -> None:
    (id_, _) = run_worker(jmsclient.folder, ("bad", None), ("tea", None))
    steps = trace(jmsclient, id_, *JOURNAL, *HISTORY, *URL)
    assert events_from(steps, "journal") == [
        "sent", "buffered", "claimed", "new", "handler_failed", "released", "dead_lettered", "completed", "acknowledged",
    ]  # fmt: skip
    assert events_from(steps, "history") == ["last claimed", "is dead-lettered"]
    assert events_from(steps, "broker") == ["is visible"]
    assert [step["time"] for step in steps] == sorted(step["time"] for step in steps)
    assert (steps[0]["what"], steps[-1]["what"]) == ("sent", "is visible")
    assert (steps[-1]["where"], steps[-1]["reason"]) == ("queue:///DLQ", "handler_failed")
    assert "no such seat" in steps[-1]["error_text"]

    table = jmsclient("trace", id_, *JOURNAL, *HISTORY, *URL).stdout.splitlines()
    assert table[0].split() == ["time", "told", "by", "where", "what", "who", "details"]
    assert len(table) == 1 + len(steps)
    # Without a journal, the trigger's name comes from the dead letter's properties.
    assert events_from(trace(jmsclient, id_, *HISTORY, *URL), "history") == ["last claimed", "is dead-lettered"]


def test_trace_by_message_id_finds_duplicates_with_same_uuid(jmsclient: CommandLine) -> None:
    first, second, _ = run_worker(jmsclient.folder, ("tea", "order-17"), ("tea", "order-17"), ("tea", "order-18"))
    traces = [trace(jmsclient, id_, *JOURNAL, *HISTORY) for id_ in ("order-17", first, second)]
    for steps in traces:
        assert {step["message_id"] for step in steps if step["what"] == "acknowledged"} == {first, second}
        assert events_from(steps, "journal").count("duplicate") == 1
        assert events_from(steps, "history") == ["last claimed", "is completed"]


@pytest.mark.rule("TR-34")
def test_parked_message_and_decision_are_traced_from_the_history(jmsclient: CommandLine) -> None:
    content = PlainContent(kind=MessageKind.TEXT, body="tea", message_id="ID:1", destination=Q)
    with open_history(f"sqlite:{jmsclient.folder / 'history.db'}") as history:
        history.park("billing", "it's", source="uuid", token=new_token(), envelope=encode(content), reason="abandoned")
    assert events_from(trace(jmsclient, "it's", *HISTORY), "history") == ["last claimed", "is parked"]
    assert jmsclient("in-doubt", "decide", "it's", "--new", "--by", "ada", *HISTORY).returncode == 0
    steps = trace(jmsclient, "it's", *HISTORY, "--trigger", "billing")
    assert ("decided new", "ada") in [(step["what"], step["who"]) for step in steps]


def test_unreachable_broker_and_corrupt_lines_do_not_stop_trace(jmsclient: CommandLine) -> None:
    (id_,) = run_worker(jmsclient.folder, ("tea", None))
    with (jmsclient.folder / "journal.jsonl").open("a") as journal:
        for line in (f'{{"id": "{id_}", "ti', f'["{id_}"]', f'{{"id": "{id_}"}}', f'{{"message_ids": 5, "event": "{id_}"}}'):
            journal.write(f"{line}\n")
    result = jmsclient("trace", id_, *JOURNAL, "--url", "amqp://127.0.0.1:1?reconnect=no")
    assert result.returncode == 1
    assert "the broker gave incomplete results: " in result.stderr
    assert [line.split()[4] for line in result.stdout.splitlines()[2:]] == [
        "buffered",
        "claimed",
        "new",
        "completed",
        "acknowledged",
    ]


@pytest.mark.parametrize(
    ("sources", "code", "expected"),
    [
        ((), 2, "give --journal, --history or --url"),
        (("--journal", "none"), 2, "there is no such file"),
        (JOURNAL, 1, "no record of order-18"),
        (HISTORY, 1, "the history has no entry for"),
    ],
)
def test_trace_fails_for_missing_source_or_unknown_id(
    jmsclient: CommandLine, sources: tuple[str, ...], code: int, expected: str
) -> None:
    jmsclient.write("journal.jsonl", "")
    open_history(f"sqlite:{jmsclient.folder / 'history.db'}").close()
    result = jmsclient("trace", "order-18", *sources)
    assert (result.returncode, result.stdout) == (code, "")
    assert expected in result.stderr


@pytest.fixture
def queue(artemis_url: str) -> Iterator[str]:
    name = f"live.{secrets.token_hex(6)}"
    yield name
    with library.connect(artemis_url) as connection:
        connection.administration.delete_destination(name)


@pytest.mark.real
@pytest.mark.timeout(300)
def test_trace_finds_a_waiting_message_on_artemis(jmsclient: CommandLine, artemis_url: str, queue: str) -> None:
    with library.connect(artemis_url) as connection:
        id_ = connection.create_session().create_producer(queue).send("tea", properties={"uuid": queue})
    for name in (str(id_), queue):
        steps = trace(jmsclient, name, "--url", artemis_url)
        assert [(step["what"], step["where"]) for step in steps] == [("sent", None), ("is visible", f"queue:///{queue}")]


@pytest.mark.parametrize(
    ("original_id", "reason", "is_shown"), [("ID:1", "no_id", False), ("ID:2", "no_id", True), ("ID:1", None, True)]
)
def test_timestamp_of_a_dead_letter_with_a_new_id_is_not_its_send_time(jmsclient, tmp_path, original_id, reason, is_shown):
    properties = {"JMS_jmsclient_original_id": original_id} | ({"JMS_jmsclient_reason": reason} if reason else {})
    record = {"message_id": "ID:2", "timestamp": 1e9, "kind": "TEXT", "body": "bad", "properties": properties}
    (tmp_path / "saved.jsonl").write_text(json.dumps(record))
    assert jmsclient("send", "DLQ", "saved.jsonl", "--saved", *URL).returncode == 0
    assert any("sent" in step.values() for step in trace(jmsclient, original_id, *URL)) == is_shown
