"""Renews the lease of each claimed message at intervals of one third of the lease duration.

Requires the pipeline lock. Rules: TR-39, TR-40.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence

from jmsclient.history.commands import Reply
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import InFlight
from jmsclient.trigger.state.work_item import WorkItem


class Leases:
    """Schedules and sends one lane's lease renewals.

    `WorkItem.renew_at` is the time of a message's next renewal. It is None if no renewal is scheduled, and infinite while a renewal
    is in progress.
    """

    def __init__(self, context: TriggerContext, in_flight: InFlight) -> None:
        self._context = context
        self._in_flight = in_flight
        self._log = context.log
        self._clock = context.clock
        self._lease = context.declaration.lease
        self._max_run_time = context.declaration.options.max_run_time
        self._next_renewal = math.inf
        """A lower bound for the time of the next renewal.

        It may be too early, because the message that was due may have completed.
        """

    def begin(self, item: WorkItem, reply: Reply) -> None:
        """Record a successful claim's entry and attempt number, and schedule the first renewal."""
        item.entry = reply.entry
        if reply.attempt > item.attempt:
            item.attempt = reply.attempt
        self.begin_all([item], reply)

    def begin_all(self, items: Sequence[WorkItem], reply: Reply) -> None:
        """Mark the messages as claimed with this reply, and schedule their first renewal."""
        now = self._clock.monotonic()
        renew_at = now + self._lease / 3
        fencing_token = reply.fencing_token
        for item in items:
            item.claimed = True
            item.fencing_token = fencing_token
            item.renew_at = renew_at
            item.started = now
        if self._max_run_time is not None:
            for item in items:
                item.renew_until = now + self._max_run_time
        if reply.entry is None:
            self._in_flight.is_history_cautious = reply.cautious
        if reply.cautious and reply.entry is None:  # the history may have lost the entry (TR-53)
            for item in items:
                item.history_lost = True
        self._next_renewal = min(self._next_renewal, renew_at)

    def start_run_time(self, items: Sequence[WorkItem]) -> None:
        """Count the run time of these messages from now, because they have waited since their claim."""
        now = self._clock.monotonic()
        for item in items:
            item.started = now
            item.renew_until = None if self._max_run_time is None else now + self._max_run_time

    def tick(self, now: float) -> None:
        """Renew the leases that are due."""
        if now < self._next_renewal:
            return
        self._next_renewal = math.inf
        for item in self._in_flight.running.values():
            if item.renew_at is not None:
                if item.renew_at <= now:
                    self._renew(item, now)
                elif item.renew_at < self._next_renewal:
                    self._next_renewal = item.renew_at

    def end_freed(self) -> None:
        """End the leases of the calls that an operator has freed, so that later messages do not wait for them (OP-11)."""
        history = self._context.history
        for item in self._in_flight.running.values():
            if history is not None and item.freed_by_operator and item.claimed:
                item.renew_at = None
                history.add(self._context.commands.end_lease(item), item, lambda item, reply: None)

    def deadlines(self) -> list[float]:
        return [] if self._next_renewal == math.inf else [self._next_renewal]

    def _schedule_renewal(self, item: WorkItem, deadline: float) -> None:
        item.renew_at = deadline
        if deadline < self._next_renewal:
            self._next_renewal = deadline

    def _renew(self, item: WorkItem, now: float) -> None:
        if item.freed_by_operator or (item.renew_until is not None and now >= item.renew_until):
            item.renew_at = None
            return
        assert self._context.history is not None
        item.renew_at = math.inf

        def on_reply(item: WorkItem, reply: Reply) -> None:
            if item.renew_at is None:  # the message has finished since the renewal was sent
                return
            if not reply.lease_lost:
                self._schedule_renewal(item, now + self._lease / 3)
                return
            item.renew_at = None
            self._log.emit("lease_lost", item, logging.WARNING, "lost its lease to another worker while its handler was running")

        self._context.history.add(self._context.commands.renew(item), item, on_reply)
