"""Tests that data in every released storage format can still be read completely."""

import json
import queue
import sqlite3
import time
from pathlib import Path
from types import SimpleNamespace

import fakeredis
import pytest

from jmsclient import Delivery, Worker, connect
from jmsclient.cli.main import main
from jmsclient.exporters.journal_check import JournalCheck
from jmsclient.history import open_history
from jmsclient.history.redis.store import RedisHistory
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.history.sql.store import SqlHistory
from jmsclient.history.steps import REPEAT_WARNING
from jmsclient.message import envelope
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.processes import WorkerProcesses
from jmsclient.trigger.steps.rules import OTHER_BODY
from jmsclient.worker.status import ProcessStatus, TriggerStatus
from jmsclient_amqp.products.measurements import read_measurements
from tests.scenarios.formats.contents import BODIES, HISTORY, PROPERTIES, STORE, check_history, drain, query
from tests.support.environment import needs_lua
from tests.support.waiting import wait_until


@pytest.mark.parametrize("version", [1, 2, 3, 4])
def test_released_store_format_is_readable(unpack, version):
    unpack(f"store-{version}")
    assert query("store.db", "PRAGMA user_version") == [(version,)]
    messages = drain()
    assert [(message.body, message.delivery_count) for message in messages] == [(body, 1) for body in BODIES]
    assert {name: messages[2].properties[name] for name in PROPERTIES} == PROPERTIES
    assert messages[2].correlation_id == "c"
    assert drain() == []


@pytest.mark.parametrize("browsed_first", [False, True])
@pytest.mark.parametrize("version", [1, 2])
def test_released_delivery_journal_restores_delivery_counts(unpack, version, browsed_first):
    unpack(f"hand-over-{version}")
    if browsed_first:
        assert main(["browse", "orders", "--url", STORE]) == 0
    assert Path("store.db.handed-over").read_bytes()[:8] == b"JMHO" + version.to_bytes(4)
    assert [(message.body, message.delivery_count) for message in drain()] == list(zip(BODIES, [2, 1, 1], strict=True))


@pytest.mark.parametrize(
    ("kind", "body"), [("TEXT", "grüße"), ("BYTES", b"\0\xff"), ("MAP", {"a": 1, "b": b"\xff"}), ("STREAM", [1, "a", None])]
)
def test_released_envelope_format_is_readable(unpack, kind, body):
    unpack("envelopes")
    content = envelope.decode(Path(kind).read_bytes())
    assert (content.kind.name, content.body(), content.message_id, content.properties()) == (kind, body, "ID:1", PROPERTIES)
    headers = {"priority": 7, "timestamp": 1.5, "correlation_id": "c", "reply_to": "queue:///replies"}
    assert {name: content.header(name) for name in headers} == headers


@pytest.mark.parametrize(("version", "decided"), [(1, []), (2, [("decided", "operator")])])
def test_released_sqlite_history_is_readable(unpack, version, decided):
    unpack(f"history-{version}")
    assert query("history.db", "PRAGMA user_version") == [(version,)]
    with open_history(HISTORY) as history:
        assert [(parked.id, parked.decided_by) for parked in history.decided()] == decided
        check_history(history)


def test_released_sql_history_tables_are_readable(unpack):
    unpack("sql")
    with SqlHistory(lambda: sqlite3.connect("shop.db")) as history:
        assert [parked.id for parked in history.decided()] == ["decided"]
        check_history(history)


@needs_lua
def test_released_redis_history_is_readable(unpack):
    unpack("redis")
    client = fakeredis.FakeRedis()
    for command, *arguments in json.loads(Path("commands.json").read_bytes()):
        if arguments[1] == "l":  # Make the lease expired, regardless of this machine's date.
            arguments[2] = "1"
        client.execute_command(command, *[argument.encode("latin-1") for argument in arguments])
    with RedisHistory(client) as history:
        check_history(history)


@pytest.fixture
def steps_history(unpack):
    """Yield the history of a killed worker of 0.18.0, a minute after the kill."""
    unpack("steps")
    ((killed_at,),) = query("history.db", "SELECT max(posted_at) FROM jmsclient_notices")
    ((boot_id, boot_offset),) = query("history.db", "SELECT boot_id, clock_offset FROM boot")
    offset = killed_at + 60 - time.monotonic()
    clock = SimpleNamespace(boot_id=boot_id, now=lambda: clock.wall() - boot_offset, wall=lambda: time.monotonic() + offset)
    with SqliteHistory("history.db", clock=clock) as history:
        yield history


@pytest.mark.rule("TR-87")
def test_released_ledgers_are_readable(steps_history):
    expected = {
        "done": ["done"] * 3,
        "retrying": ["done"],
        "timeout": ["done", "unfinished"],
        "killed": ["done", "unfinished"],
        "continued": ["done"] * 40,
        "other-body": ["unfinished"] * 40,
    }
    assert {order: [step.state for step in steps_history.steps("orders", order)] for order in expected} == expected
    assert {step.note for step in steps_history.steps("orders", "other-body")} == {OTHER_BODY + REPEAT_WARNING}


@pytest.mark.rule("TR-87")
@pytest.mark.slow  # waits for the worker to poll for decisions
def test_worker_finishes_the_messages_of_a_released_history(steps_history):
    history, worker, calls, results = steps_history, Worker("embedded:steps", history=steps_history), [], {}

    @worker.trigger("orders", name="orders")
    def book(order: str, delivery: Delivery):
        steps = [f"ship-{number}" for number in range(41)] if order == "continued" else ["reserve", "charge", "ship"]
        results[order], *_ = [delivery.once(step, lambda step=step: calls.append(f"{step} {order}")) for step in steps]

    @worker.join(["left", "right"], "and", lambda message: "pair", name="pairs")
    def pair(bodies: list[str]):
        results["pair"] = bodies

    def parked():
        return {message.id: message.reason for message in history.in_doubt("orders")}

    with worker, connect("embedded:steps") as broker:
        broker.send("right", "other", properties={"uuid": "other"})
        for order in ("done", "retrying", "killed"):
            broker.send("orders", order, properties={"uuid": order})
        wait_until(lambda: parked() == dict.fromkeys(["timeout", "killed", "continued", "other-body"], "step"), message=parked)
        for order in ("timeout", "killed"):
            history.decide_step("orders", order, done=True, by="on call", result=None)
        history.decide("orders", "continued", "new", "on call")
        wait_until(lambda: len(results) == 5, message=lambda: (results, parked()))
    assert sorted(calls) == ["charge retrying", "ship killed", "ship retrying", "ship timeout", "ship-40 continued"]
    stored_results = dict.fromkeys(["retrying", "timeout", "killed"], "reserve by the writer")
    assert results == stored_results | {"continued": None, "pair": ["half", "other"]}


def test_released_heartbeat_format_is_readable(unpack):
    unpack("heartbeat")
    ((posted_at,),) = query("history.db", "SELECT posted_at FROM jmsclient_notices")
    clock = SimpleNamespace(boot_id="another", now=lambda: 0.0, wall=lambda: posted_at)
    with SqliteHistory("history.db", clock=clock) as history:
        (process,) = WorkerProcesses(Deployment("default", connect, {"history": history})).from_heartbeats().values()
    assert process.runs("queue:///orders")
    assert process.status.keys() == ProcessStatus.__annotations__.keys()
    assert process.status["triggers"][0].keys() == TriggerStatus.__annotations__.keys()


def test_released_probe_file_is_readable(unpack):
    unpack("probe")
    written, measured = json.loads(Path("capabilities.json").read_bytes()), read_measurements("capabilities.json")
    assert (measured.broker.version, measured.capabilities["selectors"]) == ("2.40.0", True)
    assert (measured.capabilities, measured.quirks) == (written["capabilities"], written["habits"])


def test_released_journal_format_is_readable(unpack):
    unpack("journal")
    check = JournalCheck()
    check.read(Path("journal.jsonl").read_text(encoding="utf-8").splitlines())
    report = check.report()
    assert (report.ids, report.runs, report.unreadable, report.unfinished, report.findings) == (2, 1, 0, 0, [])


def test_released_dead_letter_can_be_retried_by_reason(unpack):
    unpack("dead-letter")
    assert main(["dead-letters", "retry", "--from", "orders", "--reason", "KeyError", "--url", STORE]) == 0
    worker, handled = Worker(STORE, history=HISTORY), queue.Queue()

    @worker.trigger("queue:///orders")
    def book(body: str):
        handled.put(body)

    worker.start()
    try:
        assert handled.get(timeout=30) == "grüße"
    finally:
        worker.stop()
