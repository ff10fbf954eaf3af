"""Connects the console in the parent of `--workers` to the children (OP-7, OP-10).

The parent queries and controls each child through a private socket, so the console works without a history.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from jmsclient.concurrency.queries import start_query
from jmsclient.errors import JmsClientError, StoreError
from jmsclient.operations.console.process_snapshot import ProcessSnapshot
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.control import remember_request
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.worker import Worker
from jmsclient.worker.control_socket import ControlSocket, call
from jmsclient.worker.heartbeat import STATUS_TTL
from jmsclient.worker.status import OperatorRequest, apply_request, process_state, status_of
from jmsclient.worker.worker import current_run

STATUS_TIMEOUT = 1.0
REQUEST_TIMEOUT = 15.0


def console_socket(worker: Worker, assignment: Assignment) -> ControlSocket:
    """Create the socket on which a child serves the requests of its parent's console."""

    def handle(message: Any) -> dict[str, Any]:
        if worker.starting:
            return {"error": "it is starting, or waiting for its broker"}
        if message["request"] is not None:
            apply_request(current_run(worker), message["request"])
        return {"status": status_of(current_run(worker))}

    return ControlSocket(assignment.socket("console"), handle)


class ChildStatuses:
    """Queries the children's status for the console, as a `ProcessQuery`. Thread-safe.

    An unresponsive or dead child is shown with its last known status.
    """

    def __init__(self, slots: Sequence[ProcessSlot]) -> None:
        self._slots = slots
        self._lock = threading.Lock()  # guards `_snapshots`; never held while waiting
        self._snapshots: dict[str, ProcessSnapshot] = {}

    def __call__(self, request: OperatorRequest | None) -> tuple[list[ProcessSnapshot], list[str]]:
        slots = [slot for slot in self._slots if request is None or request["trigger"] in slot.assignment.triggers]
        snapshots = []
        failures = []
        for slot, future in [(slot, start_query(partial(_query_child, slot, request))) for slot in slots]:
            try:
                snapshots.append(future.result())
            except JmsClientError as error:
                failures.append(f"process {slot.number}: {'no response' if isinstance(error, StoreError) else error}")
        with self._lock:
            previous_snapshots = {run_id: _with_current_state(snapshot) for run_id, snapshot in self._snapshots.items()}
            self._snapshots = {
                run_id: snapshot for run_id, snapshot in previous_snapshots.items() if time.time() - snapshot.at < STATUS_TTL
            }
            self._snapshots |= {snapshot.status["run"]: snapshot for snapshot in snapshots}
            return snapshots if request else list(self._snapshots.values()), failures


def _query_child(slot: ProcessSlot, request: OperatorRequest | None) -> ProcessSnapshot:
    if request is not None:
        remember_request([slot], request)
    response = call(slot.assignment.socket("console"), {"request": request}, REQUEST_TIMEOUT if request else STATUS_TIMEOUT)
    return ProcessSnapshot(response["status"], time.time())


def _with_current_state(snapshot: ProcessSnapshot) -> ProcessSnapshot:
    return replace(snapshot, state=process_state(snapshot.status, time.time() - snapshot.at))
