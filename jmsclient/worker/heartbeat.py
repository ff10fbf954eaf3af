"""Posts a worker's status in its histories, and executes the operator requests that consoles post there (OP-10).

A console can therefore monitor and control every process that shares a history, on any machine, without an open port. A worker
removes its status when it stops. The status of a killed worker remains until it expires. Heartbeats never delay messages.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from typing import TypedDict

from cachetools import FIFOCache

from jmsclient.clock import monotonic
from jmsclient.errors import JmsClientError
from jmsclient.events import emit
from jmsclient.history.notices import HEARTBEATS, NoticeBoard
from jmsclient.worker.error_destinations import record_error_destination
from jmsclient.worker.status import OperatorRequest, ProcessStatus, ReportingRun, apply_request, run_id, status_of
from jmsclient.worker.watcher_thread import WatcherThread

REQUESTS = "requests.1"
"""The subject under which operator requests are posted as notices in the history.

Increase a subject's version when its format changes, so that no release misreads another's notices.
"""
WATCHED = "watched"
"""The name of the notice that a console posts while a user is viewing it."""
WATCHED_INTERVAL = 1.0
"""Seconds before the first heartbeat, and between heartbeats while a user is viewing a console."""
STATUS_TTL = 600.0
"""Seconds for which the last status of a killed worker is kept."""
RECORD_INTERVAL = 3600.0
"""Seconds after which the worker records its error destinations again, because a history may lose notices."""


class HeartbeatRecord(TypedDict):
    """The content of a heartbeat. `answers` maps each recent request's name to its error, or to an empty string on success.

    `brokers` has the addresses in the worker's URL, and `outboxes` the triggers whose outboxes it relays from this history.
    """

    status: ProcessStatus
    interval: float
    answers: dict[str, str]
    brokers: list[str]
    outboxes: list[str]


class PostedRequest(TypedDict):
    """A request that a console posts. Only the listed `runs` execute it, so a worker that starts later is not affected."""

    request: OperatorRequest
    runs: list[str]


class Heartbeat:
    """Posts heartbeats on a background thread from construction until `stop`.

    It does nothing without an `interval` or without a history that supports notices. `on_request` is called before each request is
    executed.
    """

    def __init__(
        self, run: ReportingRun, interval: float | None, on_request: Callable[[OperatorRequest], None], brokers: list[str]
    ) -> None:
        self._on_request = on_request
        self._worker_run = run
        histories = [trigger.declaration.history for trigger in run.triggers.values()]
        self._boards = {history.notices for history in histories if history is not None and history.notices is not None}
        self._brokers = brokers
        self._interval = interval or 0.0
        self._run_id = run_id(run)
        self._results: FIFOCache[str, str] = FIFOCache(100)
        self._posted_boards: set[NoticeBoard] = set()
        self._failing_boards: set[NoticeBoard] = set()
        self._recorded_at = -math.inf
        self._thread = WatcherThread(self._run, name="jmsclient-heartbeat")
        if interval and self._boards:
            self._thread.start()

    def stop(self) -> None:
        """Stop the heartbeats and remove the status."""
        self._thread.stop()

    def _run(self) -> None:
        watched = [True]
        self._record_error_destinations()
        while self._thread.pause(min(WATCHED_INTERVAL, self._interval) if any(watched) else self._interval):
            watched = [self._send_heartbeat(board) for board in self._boards]
            self._record_error_destinations()
        for board in self._posted_boards:
            with suppress(JmsClientError):  # the status will expire instead
                board.post(HEARTBEATS, self._run_id, "", 0.0)

    def _record_error_destinations(self) -> None:
        if monotonic() - self._recorded_at < RECORD_INTERVAL:
            return
        declarations = [trigger.declaration for trigger in list(self._worker_run.triggers.values())]
        destinations = {declaration.error_destination for declaration in declarations if declaration.error_destination is not None}
        with suppress(JmsClientError):  # the next heartbeat reports the outage and tries again
            for board, destination in product(self._boards, destinations):
                record_error_destination(board, destination)
            self._recorded_at = monotonic()

    def _send_heartbeat(self, board: NoticeBoard) -> bool:
        """Execute new operator requests and post a heartbeat. Return whether a console is being viewed or has posted a request."""
        try:
            requests = board.read(REQUESTS)
            for notice in sorted(requests, key=lambda request: -request.age):
                if notice.name != WATCHED and notice.name not in self._results:
                    self._results[notice.name] = self._handle_request(notice.text)
            heartbeat = HeartbeatRecord(
                status=status_of(self._worker_run),
                interval=self._interval,
                answers=dict(self._results),
                brokers=self._brokers,
                outboxes=self._outboxes(board),
            )
            board.post(HEARTBEATS, self._run_id, json.dumps(heartbeat), STATUS_TTL + self._interval)
        except JmsClientError as error:
            if board not in self._failing_boards:
                emit(
                    "worker",
                    "heartbeat_failed",
                    f"cannot store this worker's heartbeat, so consoles in other processes will not show it: {error}",
                )
            self._failing_boards.add(board)
            return False
        self._posted_boards.add(board)
        self._failing_boards.discard(board)
        return bool(requests)

    def _outboxes(self, board: NoticeBoard) -> list[str]:
        """Return the triggers that have an outbox in the board's history."""
        declarations = [trigger.declaration for trigger in list(self._worker_run.triggers.values())]
        return [each.name for each in declarations if each.outbox and each.history is not None and each.history.notices is board]

    def _handle_request(self, text: str) -> str:
        try:
            posted: PostedRequest = json.loads(text)
            if self._run_id in posted["runs"]:
                self._on_request(posted["request"])
                apply_request(self._worker_run, posted["request"])
        except (JmsClientError, ValueError, KeyError, TypeError, RecursionError) as error:
            return f"{type(error).__name__}: {error}"
        return ""
