"""The last known status of a worker process, and whether the process is alive, unresponsive or dead (OP-10)."""

from __future__ import annotations

from dataclasses import dataclass, field

from jmsclient.operations.console.text import process_name
from jmsclient.worker.status import ProcessState, ProcessStatus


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
