"""Determines a worker's liveness and readiness from the problems that `problems.py` finds (OP-1, OP-2)."""

from __future__ import annotations

import logging
from typing import Literal

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.destination import display_name
from jmsclient.errors import printable
from jmsclient.events import MAX_WARNING_LENGTH, emit
from jmsclient.transport.contract import Transport
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.worker.problems import HealthProblem, LivenessProbe, receiver_problems, standstill_problems
from jmsclient.worker.worker import Worker, config_of, current_run

Readiness = Literal["ready", "starting", "stopping", "disconnected", "unsubscribed"]


class Health:
    """Checks the health of one worker.

    Only one thread at a time may call each of `stuck_triggers`, `readiness` and `probe_histories`.
    """

    def __init__(self, worker: Worker, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self._worker = worker
        self._probe = LivenessProbe(worker, clock)
        self._reported: set[tuple[str, str]] = set()

    def stuck_triggers(self) -> list[str]:
        """Return the triggers with an unresponsive loop or too many hung handlers, and ping the other loops. Does not block."""
        problems = list(self._probe.problems(config_of(self._worker).options.request_timeout))
        for problem in problems:
            self._report_once(problem)
        return [problem["trigger"] for problem in problems]

    @property
    def transport(self) -> Transport | None:
        """The worker's broker connection, or None before it has connected and after it has stopped."""
        return current_run(self._worker).transport

    @property
    def declarations(self) -> list[Declaration]:
        """The declarations of the triggers that have started."""
        return [trigger.declaration for trigger in list(self._worker.triggers.values())]

    @property
    def connected(self) -> bool:
        """Whether the worker is connected to its broker."""
        return self._worker.connected

    def readiness(self) -> Readiness:
        """Return the worker's readiness, without checking its histories. Does not block."""
        worker = self._worker
        transport = self.transport
        if worker.stopping:
            return "stopping"
        if transport is None or not self.connected:
            return "disconnected"
        if worker.starting:
            return "starting"
        failed = any(trigger.error is not None for trigger in list(worker.triggers.values()))
        return "unsubscribed" if failed or self.receiver_problem("unsubscribed") else "ready"

    def receiver_problem(self, kind: str) -> str | None:
        """Return the kind and cause of the first receiver problem of this kind, or None. Does not block."""
        return next((f"{kind}: {item['cause']}" for item in receiver_problems(self.transport) if item["kind"] == kind), None)

    def standstill(self) -> str | None:
        """Return the kind and cause of the longest stall that exceeds `STANDSTILL_TIMEOUT`, or None. Does not block.

        A stalled history takes precedence, because it causes other stalls.
        """
        candidates = [
            (problem["kind"] == "history", problem["seconds"], f"{problem['kind']}: {problem['cause']}")
            for problem in standstill_problems(self._worker)
        ]
        return printable(max(candidates)[2], MAX_WARNING_LENGTH) if candidates else None

    def probe_histories(self) -> None:
        """Run a test lookup in each of the triggers' histories. Blocks up to each history's timeout, and lets errors propagate."""
        histories = {
            id(declaration.history): declaration.history for declaration in self.declarations if declaration.history is not None
        }
        for history in histories.values():
            history.lookup_many("probe", [("probe", "probe")])

    def _report_once(self, problem: HealthProblem) -> None:
        kind = problem["kind"]
        name = problem["trigger"]
        if (kind, name) in self._reported:
            return
        self._reported.add((kind, name))
        text = f"trigger {display_name(name)!r} is stuck: {problem['cause']}"
        if kind == "handlers_stuck":
            emit("worker", "handlers_stuck", text, level=logging.ERROR, trigger=name)
        else:
            emit("worker", "pipeline_stands", text, level=logging.ERROR, trigger=name, seconds=round(problem["seconds"], 1))
