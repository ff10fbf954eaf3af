"""Keeps the calls for non-persistent messages from starting once a trigger stops under DELIVER_CURRENT.

The check is the first step of each call, because a stop may be requested while a claimed message waits for its thread or task.

Rules: RA-16.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from jmsclient.trigger.execution.batch import Job, WorkBatch
from jmsclient.trigger.state.call_record import CallRecord
from jmsclient.trigger.state.stop import Stop
from jmsclient.trigger.state.work_item import ResolverCall


class WithheldError(Exception):
    """The result of a call that did not start. It is never raised."""


class DiscardGate:
    """The outermost layer of a `CallChain`. A batch's persistent messages run without the others."""

    def __init__(self, stop: Stop, execute: Callable[[Job], None], execute_async: Callable[[Job], Awaitable[None]]) -> None:
        self._stop = stop
        self._execute = execute
        self._execute_async = execute_async

    def execute(self, job: Job) -> None:
        if not self._stop.discarding or self._admit(job):
            self._execute(job)

    async def execute_async(self, job: Job) -> None:
        if not self._stop.discarding or self._admit(job):
            await self._execute_async(job)

    def _admit(self, job: Job) -> bool:
        """Fail the job's discarded messages with WithheldError, and return whether it has others."""
        if isinstance(job, ResolverCall):
            return True
        withheld = [item for item in job.items if self._stop.discards(item)]
        if len(withheld) == len(job.items):
            job.call.fail(WithheldError())
            return False
        if isinstance(job, WorkBatch):
            job.items, job.withheld = [item for item in job.items if item not in withheld], withheld
            for item in withheld:
                item.call = CallRecord()
                item.call.fail(WithheldError())
        return True
