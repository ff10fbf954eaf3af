"""Finds the worker processes of a deployment, and sends operator requests to them (OP-10).

A process is reached either directly, or through heartbeats and requests in a shared history. Thread-safe.
"""

from __future__ import annotations

import json
import math
import secrets
import time
from collections.abc import Collection, Iterator

from jmsclient.errors import IllegalStateError, JmsClientError, RequestTimeoutError
from jmsclient.history.notices import HEARTBEATS, NoticeBoard
from jmsclient.operations.console.deployment import Deployment
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.worker.heartbeat import REQUESTS, WATCHED, HeartbeatRecord, PostedRequest
from jmsclient.worker.status import OperatorRequest, process_state, read_status

REQUEST_TTL = 20.0
"""Seconds for which a request stays in the history, and for which the console waits for the responses."""
POLL_INTERVAL = 0.2
_NO_RESPONSE = "no response"


class WorkerProcesses:
    """Queries and controls the worker processes. Each process is identified by the `run` field of its status."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._watched_at = -math.inf

    def query_directly(self) -> tuple[dict[str, ProcessSnapshot], list[str]]:
        """Return the processes that are reachable without a history, and an error message for each that did not respond."""
        processes, failures = self._deployment.query_processes(None)
        return {process.status["run"]: process for process in processes}, failures

    def from_heartbeats(self) -> dict[str, ProcessSnapshot]:
        """Return the latest heartbeat of each process. Raises HistoryUnavailableError."""
        processes = [process for board in self._boards() for process in read_heartbeats(board)]
        return {process.status["run"]: process for process in sorted(processes, key=lambda process: process.at)}

    def watch(self) -> None:
        """Request more frequent heartbeats for the next `REQUEST_TTL` seconds. Raises HistoryUnavailableError."""
        if time.monotonic() - self._watched_at > REQUEST_TTL / 2:
            self._watched_at = time.monotonic()
            for board in self._boards():
                board.post(REQUESTS, WATCHED, "", REQUEST_TTL)

    def request(self, request: OperatorRequest) -> list[str]:
        """Send a request to every process that runs the trigger, and wait for the responses.

        Returns:
            An error message for each process that did not apply the request.

        Raises:
            IllegalStateError: No process applied the request.
            RequestTimeoutError: No process has confirmed the request, but one may still apply it.
        """
        trigger = request["trigger"]
        processes, failures = self._deployment.query_processes(request)
        directly_reached_runs = {process.status["run"] for process in processes if process.runs(trigger)}
        try:
            remote_processes = {
                run: process
                for run, process in self.from_heartbeats().items()
                if run not in directly_reached_runs and process.state != "dead" and process.runs(trigger)
            }
            remote_failures = self._post(request, remote_processes) if remote_processes else []
            lacks_answer = bool(failures) or any(failure.endswith(_NO_RESPONSE) for failure in remote_failures)
        except JmsClientError as error:
            remote_processes, lacks_answer = {}, True
            remote_failures = [f"other workers may not have received the command ({error})"]
        if not directly_reached_runs and len(remote_failures) >= len(remote_processes):
            raise (RequestTimeoutError if lacks_answer else IllegalStateError)(
                "; ".join(failures + remote_failures) or "no worker runs this trigger"
            )
        return failures + remote_failures

    def snapshots(self) -> list[ProcessSnapshot]:
        """Return the latest status of each process. Raises HistoryUnavailableError."""
        return list((self.from_heartbeats() | self.query_directly()[0]).values())

    def is_running_any(self, tokens: Collection[str]) -> bool:
        """Return whether one of these long handler runs is still listed by a process, or that is unknown."""
        processes, failures = self.query_directly()
        try:
            processes = self.from_heartbeats() | processes
        except JmsClientError:
            return True
        triggers = [trigger for process in processes.values() for trigger in process.status["triggers"]]
        return bool(failures) or any(run["token"] in tokens for trigger in triggers for run in trigger["long_runs"])

    def _post(self, request: OperatorRequest, remote_processes: dict[str, ProcessSnapshot]) -> list[str]:
        request_id = secrets.token_hex(8)
        deadline = time.monotonic() + REQUEST_TTL
        for board in self._boards():
            board.post(REQUESTS, request_id, json.dumps(PostedRequest(request=request, runs=list(remote_processes))), REQUEST_TTL)
        while time.monotonic() < deadline and any(
            process.state == "alive" and request_id not in process.answers for process in remote_processes.values()
        ):
            time.sleep(POLL_INTERVAL)
            remote_processes = {run: process for run, process in self.from_heartbeats().items() if run in remote_processes}
        return [
            f"{process.name}: {error}"
            for process in remote_processes.values()
            if (error := process.answers.get(request_id, _NO_RESPONSE))
        ]

    def _boards(self) -> list[NoticeBoard]:
        return [history.notices for history in self._deployment.histories().values() if history.notices is not None]


def read_heartbeats(board: NoticeBoard) -> Iterator[ProcessSnapshot]:
    for notice in board.read(HEARTBEATS):
        try:
            heartbeat: HeartbeatRecord = json.loads(notice.text)
            status = read_status(heartbeat["status"])
            state = process_state(status, notice.age, heartbeat["interval"])
            yield ProcessSnapshot(status, time.time() - notice.age, state, heartbeat["answers"])
        except (ValueError, KeyError, TypeError, RecursionError):
            continue  # the notice is not a valid heartbeat
