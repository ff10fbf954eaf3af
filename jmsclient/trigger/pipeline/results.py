"""Collects the calls that have ended, and submits their sends, completes their messages or applies a failure policy.

Requires the pipeline lock. Rules: TR-37.
"""

from __future__ import annotations

from collections import deque

from jmsclient.trigger.execution.batch import HandlerItem, Item, WorkBatch
from jmsclient.trigger.execution.executor import HandlerExecutor
from jmsclient.trigger.pipeline.policy_runner import PolicyRunner
from jmsclient.trigger.pipeline.sends import PendingSends
from jmsclient.trigger.pipeline.shutdown import Shutdown
from jmsclient.trigger.policies.failures import FailurePolicy
from jmsclient.trigger.state.call_record import CANCELLED, RECORDED, SUCCEEDED
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem


class CallResults:
    """Acts on the results of one lane's calls. Adds the duration of one call of each successful group to `durations`."""

    def __init__(
        self,
        context: TriggerContext,
        in_flight: InFlight,
        *,
        executor: HandlerExecutor,
        sends: PendingSends,
        policy_runner: PolicyRunner,
        failure_policy: FailurePolicy,
        shutdown: Shutdown,
        durations: deque[float],
    ) -> None:
        self._clock = context.clock
        self._counters = context.counters
        self._has_batches = context.declaration.batch > 1
        self._in_flight = in_flight
        self._executor = executor
        self._sends = sends
        self._policy_runner = policy_runner
        self._failure_policy = failure_policy
        self._shutdown = shutdown
        self._durations = durations

    def collect_calls(self) -> None:
        """Act on the handler and resolver calls that have ended."""
        succeeded: list[WorkItem] = []
        sending: list[HandlerItem] = []
        others: list[Item] = []
        items = self._executor.collect()
        if self._has_batches:
            items = [part for item in items for part in (item.split() if isinstance(item, WorkBatch) else (item,))]
        for item in items:
            if isinstance(item, ResolverCall) or (call := item.call).error is not None:
                others.append(item)
                continue
            if call.sequel is not None:
                call = call.sequel
                self._failure_policy.send_policy.continue_after_commit(item.works[0], call)
            if call.publication is not None:
                sending.append(item)
                continue
            if call.state is not RECORDED:
                call.advance(SUCCEEDED)
            if isinstance(item, WorkItem):
                succeeded.append(item)
            else:
                succeeded += item.works
        if sending:
            self._sends.submit(sending)
        self._complete(succeeded)
        for item in others:
            if isinstance(item, ResolverCall):
                self._resolver_ended(item)
            else:
                for work in item.works:
                    self._fail(work)

    def collect_sends(self) -> None:
        """Act on the calls whose sends have been confirmed or have failed."""
        works = self._sends.collect()
        self._complete([work for work in works if work.call.error is None])
        for work in works:
            if work.call.error is not None:
                self._fail(work)

    def _complete(self, works: list[WorkItem]) -> None:
        if works:
            in_flight = self._in_flight
            if in_flight.failures.ongoing_errors:
                in_flight.failures.ongoing_errors.clear()
            if self._counters.retrying:
                self._failure_policy.tell_of_retried(works)
            in_flight.finished += len(works)
            self._durations.append(self._clock.monotonic() - works[0].started)
            in_flight.complete_all(works)

    def _fail(self, work: WorkItem) -> None:
        assert work.call.error is not None
        if work.call.state is CANCELLED:
            self._shutdown.release_cancelled(work)
        else:
            self._policy_runner.begin(work, self._failure_policy.handler_failed(work, work.call.error))

    def _resolver_ended(self, call: ResolverCall) -> None:
        if call.interrupted and not call.given_up:
            self._policy_runner.forget(call)
            self._shutdown.release_cancelled(call.work)
        else:
            self._policy_runner.answered(call)
