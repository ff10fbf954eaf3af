"""Tests that a trigger reports whether it reads ahead and why, through `read_ahead` and in an event at start
(RA-1, RA-4, TR-64).
"""

from __future__ import annotations

import logging
from typing import Any

import pytest

from jmsclient import Worker
from jmsclient.events import Event
from jmsclient.options import DefaultReadAhead, WorkerOptions
from jmsclient.testing import ScriptedBackend
from tests.support.recorded import named

Q = "queue:///orders"
READ_AHEAD_QUEUE = f"{Q}?readAheadAllowed=YES"
YES = WorkerOptions(default_read_ahead=DefaultReadAhead.YES)


@pytest.mark.rule("RA-4")
@pytest.mark.parametrize(
    ("queue", "settings", "trigger", "status", "expected_text", "level"),
    [
        (Q, {}, {}, "NO", "has no default", logging.DEBUG),
        (READ_AHEAD_QUEUE, {}, {}, "YES", "readAheadAllowed=YES", logging.INFO),
        (Q, {"options": YES}, {}, "YES", "whose default (DEFREADA) is YES", logging.INFO),
        (READ_AHEAD_QUEUE, {"history": "memory:"}, {}, "INHIBITED", 'add non_persistent="read_ahead"', logging.WARNING),
        (Q, {"history": "memory:", "options": YES}, {}, "INHIBITED", "the history decided", logging.WARNING),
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
