"""Reports the messages that run although they may have run before, because of `in_doubt="run"` or `abandoned="retry"`.

Such a trigger's claim overrides the doubt, which saves a history call and keeps a batch in order. The doubt therefore shows only in
the reply to a granted claim.

Rules: TR-34, TR-36.
"""

from __future__ import annotations

import logging

from jmsclient.history.commands import Entry, State, Status
from jmsclient.trigger.decision import RAN_IN_DOUBT, InDoubtReason
from jmsclient.trigger.policies import in_doubt_text
from jmsclient.trigger.sending.dead_letters import failed_run
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.in_flight import UnseenMessages
from jmsclient.trigger.state.work_item import WorkItem, is_unmarked


class RerunReporter:
    """Sets the status of a claimed message, and counts and logs its doubt."""

    def __init__(self, context: TriggerContext, unseen: UnseenMessages) -> None:
        self._declaration = declaration = context.declaration
        self._counters = context.counters
        self._log = context.log
        self._unseen = unseen
        self._same_transaction = declaration.same_transaction
        self._overrides_loss = declaration.runs_every_doubt and not self._same_transaction

    def report(self, item: WorkItem) -> None:
        """Report the doubt that the message's claim has overridden, if there was one."""
        entry = item.entry
        if item.doubt is not None:
            self._report_in_doubt(item, item.doubt)
        elif entry is None:
            if item.history_lost and self.may_override_loss(item) and not self._unseen.explains(item.arrival):
                self._report_in_doubt(item, "history_lost")
        elif entry.state is State.RETRYING and entry.reason == RAN_IN_DOUBT:  # the failed run has reported the doubt
            item.status = Status.IN_DOUBT
        elif entry.state is State.PROCESSING and not self._is_safe_takeover(item, entry):
            self._report_takeover(item)

    def may_override_loss(self, item: WorkItem) -> bool:
        """Return whether a cautious history may have granted the message's claim only because of `in_doubt="run"`."""
        return self._overrides_loss and item.arrival.delivery_count != 1 and not is_unmarked(item.arrival)

    def _is_safe_takeover(self, item: WorkItem, entry: Entry) -> bool:
        """Return whether the abandoned run had no effect, or the resolver or an operator has asked for another run."""
        join = self._declaration.join
        only_joins_a_set = join is not None and join.collects_sets and item.parked is None
        if self._same_transaction or only_joins_a_set or item.resolved:
            return True
        token = failed_run(item.arrival.content.properties())
        return token is not None and entry.is_left_by(token)

    def _report_takeover(self, item: WorkItem) -> None:
        if self._declaration.options.abandoned == "retry":
            text = "runs again because its earlier run was interrupted and abandoned='retry'; that run's effects may be repeated"
            self._log.emit("rerun_after_crash", item, logging.WARNING, text)
        else:
            self._report_in_doubt(item, "abandoned")

    def _report_in_doubt(self, item: WorkItem, reason: InDoubtReason) -> None:
        item.status = Status.IN_DOUBT
        self._counters.in_doubt += 1
        emit = self._log.emit_throttled if item.entry is None else self._log.emit  # a data loss can put every message In Doubt
        emit("in_doubt", item, logging.WARNING, in_doubt_text.describe(reason, "run"))
