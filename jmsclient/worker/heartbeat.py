"""A worker's heartbeat: it leaves its status in its histories, and carries out what operators have left there for it.

So a console sees and steers every process that shares a history, on any machine, and none of them opens a port. A worker that
stops takes its status down; that of a killed one stays, and grows old. No message waits for any of this. Source: rule OP-10.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TypedDict

from cachetools import FIFOCache

from jmsclient.clock import SYSTEM_CLOCK
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.history.notices import NoticeBoard
from jmsclient.worker.status import OperatorRequest, ProcessStatus, ReportingRun, apply_request, run_id, status_of

HEARTBEATS, REQUESTS = "heartbeats.1", "requests.1"
"""The subjects of the notices. Their number rises when the shape changes, so that two versions never misread each other."""
WATCHED = "watched"
"""The name of the request that says only that somebody looks at a console."""
WATCHED_INTERVAL = 1.0
"""Seconds before the first beat, and between two while somebody looks."""
STATUS_TTL = 600.0
"""Seconds for which the last status of a worker stays that did not stop by itself."""
STOP_TIMEOUT = 1.0


class HeartbeatRecord(TypedDict):
    """What a worker posts. `answers` has the last requests by name, each with what went wrong, or with an empty text."""

    status: ProcessStatus
    interval: float
    answers: dict[str, str]


class PostedRequest(TypedDict):
    """What a console posts. Only the `runs` that it saw carry it out, so a worker that starts later begins enabled."""

    request: OperatorRequest
    runs: list[str]


class Heartbeat:
    """Beats from the moment it is made until `stop`, if there is an `interval` and a history to beat in. `on_request` hears of
    each request before it is carried out."""

    def __init__(self, run: ReportingRun, interval: float | None, on_request: Callable[[OperatorRequest], None]) -> None:
        self._on_request = on_request
        self._worker_run = run
        histories = [item.declaration.history for item in run.triggers.values()]
        self._boards = {item.notices for item in histories if item is not None and item.notices is not None}
        self._interval = interval or 0.0
        self._run_id = run_id(run)
        self._results: FIFOCache[str, str] = FIFOCache(100)
        self._posted: set[NoticeBoard] = set()
        self._failing: set[NoticeBoard] = set()
        self._stopped = SYSTEM_CLOCK.wakeup()
        self._thread = threading.Thread(target=self._run, name="jmsclient-heartbeat", daemon=True)
        if interval and self._boards:
            self._thread.start()

    def stop(self) -> None:
        """Take the status down. A history that does not answer is not waited for."""
        self._stopped.wake()
        if self._thread.is_alive():
            self._thread.join(STOP_TIMEOUT)

    def _run(self) -> None:
        watched = [True]
        while not self._stopped.wait(min(WATCHED_INTERVAL, self._interval) if any(watched) else self._interval):
            watched = [self._beat(board) for board in self._boards]
        for board in self._posted:
            with suppress(JmsClientError):  # then the status ends with its time
                board.post(HEARTBEATS, self._run_id, "", 0.0)

    def _beat(self, board: NoticeBoard) -> bool:
        """True: somebody looks, or has asked for something."""
        try:
            requests = board.read(REQUESTS)
            for notice in sorted(requests, key=lambda request: -request.age):
                if notice.name != WATCHED and notice.name not in self._results:
                    self._results[notice.name] = self._handle_request(notice.text)
            beat = HeartbeatRecord(status=status_of(self._worker_run), interval=self._interval, answers=dict(self._results))
            board.post(HEARTBEATS, self._run_id, json.dumps(beat), STATUS_TTL + self._interval)
        except JmsClientError as error:
            if board not in self._failing:
                emit(
                    "worker",
                    "heartbeat_failed",
                    f"cannot store this worker's heartbeat, so consoles in other processes will not show it: {error}",
                )
            self._failing.add(board)
            return False
        self._posted.add(board)
        self._failing.discard(board)
        return bool(requests)

    def _handle_request(self, text: str) -> str:
        try:
            posted: PostedRequest = json.loads(text)
            if self._run_id in posted["runs"]:
                self._on_request(posted["request"])
                apply_request(self._worker_run, posted["request"])
        except (JmsClientError, ValueError, KeyError, TypeError, RecursionError) as error:
            return f"{type(error).__name__}: {error}"
        return ""
