"""Keeps the order of a serial trigger whose batches run in a history transaction.

After a rollback, the messages of one batch may run in several calls, and each call may fail again. So only the oldest unfinished
messages start, one call at a time. If a message is released for redelivery, the later ones are released too.

Requires the pipeline lock. Rules: TR-48, TR-62.
"""

from __future__ import annotations

from itertools import dropwhile, takewhile

from jmsclient.trigger.execution.batch import transaction_groups
from jmsclient.trigger.pipeline.leases import Leases
from jmsclient.trigger.pipeline.policy_runner import PolicyRunner
from jmsclient.trigger.policies.history_failures import HistoryFailurePolicy
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem


class BatchOrder:
    """Holds back the messages that are ready to run until the earlier ones have finished. `size` is the largest batch."""

    def __init__(
        self, size: int, in_flight: InFlight, *, leases: Leases, policy_runner: PolicyRunner, policy: HistoryFailurePolicy
    ) -> None:
        self._size = size
        self._in_flight = in_flight
        self._leases = leases
        self._policy_runner = policy_runner
        self._policy = policy
        self._unfinished: list[WorkItem] = []
        """The messages in the order in which they first became ready."""
        self._held: set[WorkItem] = set()
        self._displaced: set[WorkItem] = set()
        """The messages that follow one that was released for redelivery."""

    def restrict(self, ready: list[WorkItem | ResolverCall]) -> None:
        """Replace the messages in `ready` with those of the next call, if it may start."""
        arrived = [job for job in ready if isinstance(job, WorkItem)]
        known = set(self._unfinished)
        self._unfinished += [item for item in arrived if item not in known]
        self._held.update(arrived)
        self._release_displaced()
        self._unfinished = [item for item in self._unfinished if id(item) in self._in_flight.running and not item.unsendable]
        self._held.intersection_update(self._unfinished)
        self._displaced.intersection_update(self._unfinished)
        starting = self._next_call()
        self._held.difference_update(starting)
        # `max_run_time` counts from the start of the call.
        for item in self._held:
            item.renew_until = None
        self._leases.start_run_time(starting)
        ready[:] = [*(job for job in ready if isinstance(job, ResolverCall)), *starting]

    def _release_displaced(self) -> None:
        """Release the held messages that follow a released one. Taken messages return to the buffer instead."""
        self._displaced.update(dropwhile(lambda item: not item.requeued, self._unfinished))
        for item in self._unfinished:
            if item in self._displaced and item in self._held and item.parked is None:
                self._held.remove(item)
                self._policy_runner.begin(item, self._policy.displaced(item))

    def _next_call(self) -> list[WorkItem]:
        """Return the oldest messages that can share a call, or none if they have to wait."""
        oldest = list(takewhile(self._held.__contains__, self._unfinished))
        if not oldest:
            return []
        group = transaction_groups(oldest, self._size)[0]
        # Wait for the outcome of a failed message in the middle, so that the messages around it can share one call.
        is_interrupted = group == oldest != self._unfinished and _has_failed_for_good(self._unfinished[len(group)])
        return [] if is_interrupted else group


def _has_failed_for_good(item: WorkItem) -> bool:
    return item.call.error is not None and not item.call.shares_transaction and not item.retries
