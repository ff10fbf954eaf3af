"""Whether a worker lives, and whether it is ready: what a supervisor asks, to restart it or to wait for it.

A worker lives while each of its pipelines takes turns. The pipeline is asked for a sign, which it gives in its next turn; while a
handler runs, another thread takes that turn, so that a long handler is told from a pipeline that stands. It must not know who
asks, nor how. Source: rules OP-1 and OP-2.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Literal

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.errors import printable
from jmsclient.events import MAX_WARNING_LENGTH, emit
from jmsclient.exporters.totals import standstills
from jmsclient.transport.contract import Transport
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.pipeline.loop import Pipeline
from jmsclient.trigger.running import RunningTrigger
from jmsclient.worker.worker import Worker, config_of, current_run

LOOP_TIMEOUT = 30.0
"""Seconds that a turn may last beyond what the provider and the history may take for an answer."""
STANDSTILL_TIMEOUT = 10.0
"""Seconds without progress after which a worker is not ready."""

Readiness = Literal["ready", "starting", "stopping", "disconnected", "unsubscribed"]


class Health:
    """Looks at one worker. `stands`, `readiness` and `probe_histories` may each be called by one thread at a time."""

    def __init__(self, worker: Worker, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self._worker = worker
        self._clock = clock
        self._pinged_at: dict[Pipeline, float] = {}
        """Since when each pipeline owes a sign. It is asked for one at a time, so that one which stands gathers no requests."""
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
                    text = f"trigger {name!r} is stuck: {problem}; restart the worker"
                    emit("worker", "handlers_stuck", text, level=logging.ERROR, trigger=name)
                continue
            for pipeline in trigger.pipelines:
                since = self._pinged_at.get(pipeline)
                if since is None:
                    self._pinged_at[pipeline] = now
                    pipeline.post(partial(self._on_pong, pipeline))
                elif now - since > self._loop_timeout(trigger):
                    stuck.append(name)
                    self._report_stuck_loop(name, pipeline, now - since)
        return stuck

    def _on_pong(self, pipeline: Pipeline) -> None:
        """The sign, in a turn of the pipeline."""
        self._pinged_at.pop(pipeline, None)

    @property
    def transport(self) -> Transport | None:
        """The worker's connection; None: it has not reached its provider yet, or has stopped."""
        return current_run(self._worker).transport

    @property
    def declarations(self) -> list[Declaration]:
        """What each trigger that has begun was declared as."""
        return [trigger.declaration for trigger in list(self._worker.triggers.values())]

    @property
    def connected(self) -> bool:
        """Whether the worker has a link to its provider now."""
        return self._worker.connected

    def readiness(self) -> Readiness:
        """What the worker waits for, but for its histories. Returns at once."""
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
        """Return what the longest standstill waits for and why, if it exceeds `STANDSTILL_TIMEOUT`. Does not block.

        A history's standstill takes precedence, because it causes others."""
        candidates = [
            (kind == "history", standstill.seconds, f"{kind}: {standstill.cause}")
            for (_, kind), standstill in standstills(self._worker).items()
            if standstill is not None and standstill.seconds > STANDSTILL_TIMEOUT
        ]
        return printable(max(candidates)[2], MAX_WARNING_LENGTH) if candidates else None

    def probe_histories(self) -> None:
        """Ask each history of the worker's triggers something. Raises what it raises; waits as long as its time limit says."""
        histories = {
            id(declaration.history): declaration.history for declaration in self.declarations if declaration.history is not None
        }
        for history in histories.values():
            history.lookup_many("probe", [("probe", "probe")])

    def _loop_timeout(self, trigger: RunningTrigger) -> float:
        """A turn may wait for the provider and for the history, neither of which a restart would mend."""
        return LOOP_TIMEOUT + config_of(self._worker).options.request_timeout + trigger.declaration.options.operation_timeout

    def _report_stuck_loop(self, name: str, pipeline: Pipeline, seconds: float) -> None:
        if pipeline not in self._reported_pipelines:
            self._reported_pipelines.add(pipeline)
            text = f"trigger {name!r} is stuck: its loop has not run for {seconds:.0f} s; restart the worker"
            emit("worker", "pipeline_stands", text, level=logging.ERROR, trigger=name, seconds=round(seconds, 1))
