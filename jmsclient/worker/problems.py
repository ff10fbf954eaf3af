"""Finds the problems of a running worker. The health checks, the console and `jmsclient top` all report these (OP-1, OP-2, OP-9).

To detect a stuck pipeline, each check pings it, and the pipeline responds in its next loop iteration. While a handler runs, another
thread runs the loop, so a slow handler is not mistaken for a stuck pipeline.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import TypedDict

from jmsclient.clock import Clock
from jmsclient.destination import display_name
from jmsclient.exporters.totals import HasTriggers, standstills
from jmsclient.transport.contract import Transport
from jmsclient.trigger.pipeline.loop import Pipeline

LOOP_TIMEOUT = 30.0
"""Seconds that a loop iteration may take in addition to the broker's and the history's timeouts."""
STANDSTILL_TIMEOUT = 10.0
"""Seconds without progress after which a worker is not ready."""


class HealthProblem(TypedDict):
    """A reason why a health check fails. `trigger` is empty if no single trigger is concerned, and `seconds` is 0 if unknown."""

    kind: str
    trigger: str
    cause: str
    seconds: float


def standstill_problems(worker: HasTriggers) -> list[HealthProblem]:
    """Return the standstills that exceed `STANDSTILL_TIMEOUT`. Does not block."""
    return [
        _problem(kind, standstill.cause, trigger, standstill.seconds)
        for (trigger, kind), standstill in standstills(worker).items()
        if standstill is not None and standstill.seconds > STANDSTILL_TIMEOUT
    ]


def receiver_problems(transport: Transport | None) -> list[HealthProblem]:
    """Return the problems of receivers that the broker has closed, or that cannot get past a message. Does not block."""
    if transport is None:
        return []
    closed = [f"the broker closed the consumer of {display_name(address)}" for address in transport.missing_receivers()]
    return [
        *(_problem("unsubscribed", cause) for cause in closed),
        *(_problem("unreceivable", cause) for cause in transport.unreceivable_messages()),
    ]


class LivenessProbe:
    """Finds the triggers that only a restart can repair. If two threads check at once, a pipeline merely gets two pings."""

    def __init__(self, worker: HasTriggers, clock: Clock) -> None:
        self._worker = worker
        self._clock = clock
        self._pinged_at: dict[Pipeline, float] = {}
        """The send time of each pending ping. No further ping is sent meanwhile, so that pings do not pile up."""

    def problems(self, request_timeout: float) -> Iterator[HealthProblem]:
        """Yield the triggers with an unresponsive loop or too many hung handlers, and ping the other loops. Does not block.

        A loop's limit includes the broker's and the history's timeouts, because a restart would not fix a slow server.
        """
        now = self._clock.monotonic()
        for ended in [pinged for pinged in list(self._pinged_at) if not pinged.alive]:
            self._forget_ping(ended)
        for name, trigger in list(self._worker.triggers.items()):
            if (cause := trigger.stuck_handlers(now)) is not None:
                yield _problem("handlers_stuck", f"{cause}; restart the worker", name)
                continue
            for pipeline in trigger.pipelines:
                if (pinged_at := self._pinged_at.get(pipeline)) is None:
                    self._pinged_at[pipeline] = now
                    pipeline.post(partial(self._forget_ping, pipeline))
                elif (seconds := now - pinged_at) > LOOP_TIMEOUT + request_timeout + trigger.declaration.options.operation_timeout:
                    yield _problem(
                        "pipeline_stands", f"its loop has not run for {seconds:.0f} s; restart the worker", name, seconds
                    )

    def _forget_ping(self, pipeline: Pipeline) -> None:
        self._pinged_at.pop(pipeline, None)


def _problem(kind: str, cause: str, trigger: str = "", seconds: float = 0.0) -> HealthProblem:
    return HealthProblem(kind=kind, trigger=trigger, cause=cause, seconds=seconds)
