"""Tests that a trigger reports whether it reads ahead and why, through `read_ahead` and in an event at start
(RA-1, RA-4, TR-64).
"""

from __future__ import annotations

import logging
from typing import Any

import pytest

from jmsclient import Worker, connect
from jmsclient.events import Event
from jmsclient.history.commands import Claim, Release
from jmsclient.history.memory import MemoryHistory
from jmsclient.options import DefaultReadAhead, WorkerOptions
from jmsclient.testing import ScriptedBackend
from tests.support.recorded import named
from tests.support.waiting import wait_until

Q = "queue:///orders"
READ_AHEAD_QUEUE = f"{Q}?readAheadAllowed=YES"
YES = WorkerOptions(default_read_ahead=DefaultReadAhead.YES)


@pytest.mark.rule("RA-4")
@pytest.mark.parametrize(
    ("queue", "settings", "trigger", "status", "expected_text", "level"),
    [
        (Q, {}, {}, "NO", "has no default", logging.DEBUG),
        (Q, {"history": "memory:"}, {"non_persistent": "read_ahead"}, "NO", "add ?readAheadAllowed=YES", logging.INFO),
        (READ_AHEAD_QUEUE, {}, {}, "YES", "Read ahead is used: the destination sets readAheadAllowed=YES.", logging.INFO),
        (Q, {"options": YES}, {}, "YES", "whose default (DEFREADA) is YES", logging.INFO),
        (READ_AHEAD_QUEUE, {"history": "memory:"}, {}, "INHIBITED", 'add non_persistent="read_ahead"', logging.WARNING),
        (Q, {"history": "memory:", "options": YES}, {}, "INHIBITED", "this trigger has a history", logging.WARNING),
        (READ_AHEAD_QUEUE, {}, {"transacted": True}, "INHIBITED", "the session is transacted", logging.WARNING),
        (READ_AHEAD_QUEUE, {"history": "memory:"}, {"non_persistent": "read_ahead"}, "YES", "readAheadAllowed=YES", logging.INFO),
        (READ_AHEAD_QUEUE, {"history": "memory:"}, {"non_persistent": "bypass"}, "YES", "readAheadAllowed=YES", logging.INFO),
    ],
)
def test_trigger_reports_read_ahead_status_and_reason(
    backend: ScriptedBackend,
    events: list[Event],
    queue: str,
    settings: dict[str, Any],
    trigger: dict[str, Any],
    status: str,
    expected_text: str,
    level: int,
) -> None:
    worker = Worker(backend.url, **settings)
    worker.trigger(queue, name="t", **trigger)(lambda: None)
    with worker:
        read_ahead = worker.triggers["t"].read_ahead
        assert (read_ahead.status.name, read_ahead.buffered_messages) == (status, 0)
        assert expected_text in read_ahead.explain()
    (event,) = named(events, "read_ahead")
    assert (event.fields["status"], event.level) == (status, level)
    assert expected_text in event.text


@pytest.mark.rule("TR-64")
def test_read_ahead_message_outwaits_a_foreign_claim_and_its_duplicate_is_skipped() -> None:
    """The broker cannot redeliver the message, so it must not be released while the claim is in its way."""
    history, ran = MemoryHistory(), []
    key = {"trigger": "t", "id": "1", "source": "uuid", "token": "other"}
    history.exchange([Claim(**key, owner="elsewhere", lease=60.0)])
    worker = Worker("embedded:read-ahead", history=history)
    worker.trigger(READ_AHEAD_QUEUE, name="t", non_persistent="read_ahead", ordered=False)(lambda: ran.append("tea"))
    with connect("embedded:read-ahead") as connection, worker:
        trigger, producer = worker.triggers["t"], connection.create_session().create_producer(Q, persistent=False)
        producer.send("tea", properties={"uuid": "1"})
        wait_until(lambda: trigger.counters["in_progress"])
        history.exchange([Release(**key)])
        producer.send("tea", properties={"uuid": "1"})
        wait_until(lambda: trigger.counters["duplicate"] == 1)
        assert (ran, trigger.read_ahead.status.name) == (["tea"], "YES")
