"""The console under `--workers`: the parent asks each child on a private socket, so it sees and steers them without a history.

Source: rules OP-7 and OP-10.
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
from jmsclient.operations.console.seen_process import SeenProcess, state_after
from jmsclient.supervisor.assignment import Assignment
from jmsclient.supervisor.control import remember_request
from jmsclient.supervisor.slot import ProcessSlot
from jmsclient.worker import Worker
from jmsclient.worker.control_socket import ControlSocket, call
from jmsclient.worker.heartbeat import REMEMBERED
from jmsclient.worker.status import OperatorRequest, carry_out, status_of
from jmsclient.worker.worker import current_run

STATUS_TIMEOUT, REQUEST_TIMEOUT = 1.0, 15.0


def console_socket(worker: Worker, assignment: Assignment) -> ControlSocket:
    """Where a child answers the console of its parent."""

    def answer(said: Any) -> dict[str, Any]:
        if worker.starting:
            return {"error": "it is starting, or waiting for its broker"}
        if said["request"] is not None:
            carry_out(current_run(worker), said["request"])
        return {"status": status_of(current_run(worker))}

    return ControlSocket(assignment.socket("console"), answer)


class ChildStatuses:
    """The `AskProcesses` of a parent. A child that does not answer, or has died, is shown as it was last. Thread-safe."""

    def __init__(self, slots: Sequence[ProcessSlot]) -> None:
        self._slots = slots
        self._lock = threading.Lock()  # guards what was seen; nobody waits under it
        self._seen: dict[str, SeenProcess] = {}

    def __call__(self, request: OperatorRequest | None) -> tuple[list[SeenProcess], list[str]]:
        slots = [one for one in self._slots if request is None or request["trigger"] in one.assignment.triggers]
        answers, failures = [], []
        for slot, asked in [(one, start_query(partial(_ask_child, one, request))) for one in slots]:
            try:
                answers.append(asked.result())
            except JmsClientError as error:
                failures.append(f"process {slot.number}: {'no response' if isinstance(error, StoreError) else error}")
        with self._lock:
            earlier = {run: _aged(one) for run, one in self._seen.items()}
            self._seen = {run: one for run, one in earlier.items() if time.time() - one.at < REMEMBERED}
            self._seen |= {one.status["run"]: one for one in answers}
            return answers if request else list(self._seen.values()), failures


def _ask_child(slot: ProcessSlot, request: OperatorRequest | None) -> SeenProcess:
    if request is not None:
        remember_request([slot], request)
    answer = call(slot.assignment.socket("console"), {"request": request}, REQUEST_TIMEOUT if request else STATUS_TIMEOUT)
    return SeenProcess(answer["status"], time.time())


def _aged(one: SeenProcess) -> SeenProcess:
    return replace(one, state=state_after(one.status, time.time() - one.at))
