"""A worker process as the console has last heard of it, and when that makes it silent or dead. Source: rule OP-10."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from jmsclient.history.owner import is_dead
from jmsclient.operations.console.text import process_name
from jmsclient.worker.status import ProcessStatus

MAX_MISSED_HEARTBEATS = 3
MIN_HEARTBEAT_TIMEOUT = 15.0
"""Seconds without a heartbeat before a process is called silent, however often it promised one."""
ProcessState = Literal["alive", "silent", "dead"]


@dataclass(frozen=True, slots=True)
class ProcessSnapshot:
    """A process as it was `at` a time of the console's clock, in seconds since 1970."""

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
    """The state of a process that told this `age` seconds ago. Only one of this machine can be known to be dead."""
    if is_dead(status["owner"]):
        return "dead"
    return "silent" if age > max(MIN_HEARTBEAT_TIMEOUT, MAX_MISSED_HEARTBEATS * interval) else "alive"
