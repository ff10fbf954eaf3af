"""Determines a worker's liveness and readiness (OP-1, OP-2).

A worker is live while the loop of each pipeline keeps running. The liveness check pings each pipeline, which responds in its next
loop iteration. While a handler runs, another thread runs the loop, so a slow handler is not mistaken for a stuck pipeline.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Literal

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.destination import display_name
from jmsclient.errors import printable
from jmsclient.events import MAX_WARNING_LENGTH, emit
from jmsclient.exporters.totals import standstills
from jmsclient.transport.contract import Transport
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.pipeline.loop import Pipeline
from jmsclient.trigger.running import RunningTrigger
from jmsclient.worker.worker import Worker, config_of, current_run

LOOP_TIMEOUT = 30.0
"""Seconds that a loop iteration may take in addition to the broker's and the history's timeouts."""
STANDSTILL_TIMEOUT = 10.0
"""Seconds without progress after which a worker is not ready."""

Readiness = Literal["ready", "starting", "stopping", "disconnected", "unsubscribed"]


class Health:
    """Checks the health of one worker.

    Only one thread at a time may call each of `stuck_triggers`, `readiness` and `probe_histories`.
    """

    def __init__(self, worker: Worker, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self._worker = worker
        self._clock = clock
        self._pinged_at: dict[Pipeline, float] = {}
        """The send time of each pending ping. A pipeline has at most one, so that pings do not pile up while it is stuck."""
        self._reported_pipelines: set[Pipeline] = set()
        self._reported_stuck: set[str] = set()

    def stuck_triggers(self) -> list[str]:
        """Return the triggers with an unresponsive loop or too many hung handlers, and ping the other loops. Does not block."""
        now = self._clock.monotonic()
        for ended in [pinged for pinged in list(self._pinged_at) if not pinged.alive]:
            self._pinged_at.pop(ended, None)
        stuck = []
        for name, trigger in list(self._worker.triggers.items()):
            if (problem := trigger.stuck_handlers(now)) is not None:
                stuck.append(name)
                if name not in self._reported_stuck:
                    self._reported_stuck.add(name)
                    text = f"trigger {display_name(name)!r} is stuck: {problem}; restart the worker"
                    emit("worker", "handlers_stuck", text, level=logging.ERROR, trigger=name)
                continue
            for pipeline in trigger.pipelines:
                pinged_at = self._pinged_at.get(pipeline)
                if pinged_at is None:
                    self._pinged_at[pipeline] = now
                    pipeline.post(partial(self._on_pong, pipeline))
                elif now - pinged_at > self._loop_timeout(trigger):
                    stuck.append(name)
                    self._report_stuck_loop(name, pipeline, now - pinged_at)
        return stuck

    def _on_pong(self, pipeline: Pipeline) -> None:
        """Record that a pipeline has responded to its ping. Runs in the pipeline's loop."""
        self._pinged_at.pop(pipeline, None)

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
        worker, transport = self._worker, self.transport
        if worker.stopping:
            return "stopping"
        if transport is None or not self.connected:
            return "disconnected"
        if worker.starting:
            return "starting"
        failed = any(trigger.error is not None for trigger in list(worker.triggers.values()))
        return "unsubscribed" if failed or transport.missing_receivers() else "ready"

    def standstill(self) -> str | None:
        """Return the kind and cause of the longest stall that exceeds `STANDSTILL_TIMEOUT`, or None. Does not block.

        A stalled history takes precedence, because it causes other stalls.
        """
        candidates = [
            (kind == "history", standstill.seconds, f"{kind}: {standstill.cause}")
            for (_, kind), standstill in standstills(self._worker).items()
            if standstill is not None and standstill.seconds > STANDSTILL_TIMEOUT
        ]
        return printable(max(candidates)[2], MAX_WARNING_LENGTH) if candidates else None

    def probe_histories(self) -> None:
        """Run a test lookup in each of the triggers' histories. Blocks up to each history's timeout, and lets errors propagate."""
        histories = {
            id(declaration.history): declaration.history for declaration in self.declarations if declaration.history is not None
        }
        for history in histories.values():
            history.lookup_many("probe", [("probe", "probe")])

    def _loop_timeout(self, trigger: RunningTrigger) -> float:
        """Return the seconds after which a pipeline's loop counts as stuck.

        The limit includes the broker's and the history's timeouts, because restarting the worker would not fix a slow server.
        """
        return LOOP_TIMEOUT + config_of(self._worker).options.request_timeout + trigger.declaration.options.operation_timeout

    def _report_stuck_loop(self, name: str, pipeline: Pipeline, seconds: float) -> None:
        if pipeline not in self._reported_pipelines:
            self._reported_pipelines.add(pipeline)
            text = f"trigger {display_name(name)!r} is stuck: its loop has not run for {seconds:.0f} s; restart the worker"
            emit("worker", "pipeline_stands", text, level=logging.ERROR, trigger=name, seconds=round(seconds, 1))
