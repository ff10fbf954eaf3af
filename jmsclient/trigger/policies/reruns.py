"""Decides on the messages that have steps, or wait for one that has: the worker's own reruns, and the followers in a line.

Rules: TR-87, TR-88.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from typing import Any

from jmsclient.history.authors import WORKERS_OWN, Author
from jmsclient.history.commands import BEHIND
from jmsclient.history.steps import loss_probe
from jmsclient.trigger.policies.disposal import Disposal
from jmsclient.trigger.policies.lines import must_wait
from jmsclient.trigger.policies.parked_steps import read_ledger
from jmsclient.trigger.reruns.scope import can_take_steps
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import Effect, Exchange, OptionalSteps
from jmsclient.trigger.state.stage import DECIDING
from jmsclient.trigger.state.work_item import WorkItem


class RerunPolicy:
    def __init__(self, context: TriggerContext, disposal: Disposal) -> None:
        self._context = context
        self._disposal = disposal

    def before_run(self, item: WorkItem) -> OptionalSteps:
        """Return None if a New message may run now."""
        if item.parked is None:
            return (yield from self._wait_in_line(item)) if (yield from must_wait(self._context, item)) else None
        if item.author is Author.RERUN:
            yield from self._note_unfinished_steps(item)
        elif item.author is Author.NEXT_IN_LINE and self._has_expired_in_line(item):
            self._context.log.emit("expired", item, logging.WARNING, "has expired behind a parked message, and is dead-lettered")
            return (yield from self._disposal.dead_lettering.dead_letter(item, "expired"))
        return None

    def has_ended_in_step(self, item: WorkItem) -> Generator[Effect, Any, bool]:
        """Return whether an abandoned run is parked for its steps: it has ended inside one, or the worker had decided it."""
        if item.author in WORKERS_OWN:
            return True
        if item.ledger_key is None or not can_take_steps(self._context.declaration):
            return False
        ledger = yield from read_ledger(item)
        return ledger is None or bool(ledger.unfinished)

    def _wait_in_line(self, item: WorkItem) -> OptionalSteps:
        text = "waits in the history behind a parked message with its order key, and then runs by itself"
        self._context.log.emit_throttled("waits_in_line", item, logging.INFO, text)
        return (yield from self._disposal.parking.park(item, "behind"))

    def _note_unfinished_steps(self, item: WorkItem) -> Generator[Effect, Any, None]:
        if (ledger := (yield from read_ledger(item))) is None:
            return
        if ledger.are_gaps_from_loss and ledger.seconds_until_due(is_trusted=False) is None:
            [probe] = yield Exchange([loss_probe(self._context.declaration.name)], DECIDING)
            ledger = ledger if probe.cautious else ledger.without_loss()
        item.steps_to_finish = set(ledger.unfinished)

    def _has_expired_in_line(self, item: WorkItem) -> bool:
        has_not_run = item.entry is not None and item.entry.reason == BEHIND
        expiration = item.arrival.content.header("expiration")
        return has_not_run and bool(expiration) and expiration < self._context.clock.wall()
