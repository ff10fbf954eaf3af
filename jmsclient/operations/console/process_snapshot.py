"""The last known status of a worker process, and whether the process is alive, unresponsive or dead (OP-10)."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from jmsclient.history.owner import is_dead
from jmsclient.operations.console.text import process_name
from jmsclient.worker.status import ProcessStatus

MAX_MISSED_HEARTBEATS = 3
MIN_HEARTBEAT_TIMEOUT = 15.0
"""The minimum number of seconds without a heartbeat before a process counts as unresponsive, even if its heartbeat interval is
short.
"""
ProcessState = Literal["alive", "silent", "dead"]


@dataclass(frozen=True, slots=True)
class ProcessSnapshot:
    """A process's status at the time `at`, which is a Unix timestamp by the console's clock.

    `answers` maps the id of each operator request that the process has handled to an error message, which is empty on success.
    """

    status: ProcessStatus
    at: float
    state: ProcessState = "alive"
    answers: dict[str, str] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return process_name(self.status["owner"])

    def runs(self, trigger: str) -> bool:
        return any(status["name"] == trigger for status in self.status["triggers"])


def process_state(status: ProcessStatus, age: float, interval: float = 0.0) -> ProcessState:
    """Return the state of a process whose status is `age` seconds old. Only a process on this machine can be recognized as dead."""
    if is_dead(status["owner"]):
        return "dead"
    return "silent" if age > max(MIN_HEARTBEAT_TIMEOUT, MAX_MISSED_HEARTBEATS * interval) else "alive"
