"""Decides how many messages a trigger holds on a Java client, where each takes a JMS session and each release counts as a delivery.

A message that is received but not started is redelivered after a crash, and only a history can then tell that it is New. So the
window exceeds the handlers' capacity only as far as the history makes that safe.

Rules: IF-46.
"""

from __future__ import annotations

from collections.abc import Iterable

from jmsclient.trigger.pipeline.history_status import HistoryStatus
from jmsclient.trigger.pipeline.sizing import SessionPlan
from jmsclient.trigger.state.work_item import ResolverCall, WorkItem


class SessionWindow:
    """The window of one lane, which follows its history and its waiting messages within the bounds of `plan`."""

    def __init__(self, plan: SessionPlan, batch: int) -> None:
        self.plan = plan
        self.receives_ahead = False
        self._batch = batch
        self._is_checked = True
        self._was_skipped = False  # whether a message has ever run unchecked, because it had no id or was not persistent
        self._is_cautious = True  # whether the history may have lost entries, according to the last new message's claim (TR-53)

    def group_size(self) -> int:
        """Return how many messages may share a commit. After a rollback, the history must recognise those that have run."""
        return self._batch if self._is_checked else 1

    def may_share(self) -> bool:
        """Return whether the messages of different calls may share a commit, under the same condition."""
        return self.plan.may_share and self._is_checked

    def observe(self, calls: Iterable[WorkItem | ResolverCall]) -> None:
        """Learn from the calls that are about to start whether the history would recognise a redelivery."""
        for item in calls:
            if not isinstance(item, WorkItem) or item.entry is not None or item.retries or item.unrecorded:
                continue
            if item.claimed:
                self._is_cautious = item.history_lost
            else:
                self._was_skipped = True

    def fit(self, history: HistoryStatus, waiting: int) -> int:
        """Return the window, given the number of messages that wait for a retry or a lease and so need no handler."""
        self._is_checked = not (self._was_skipped or history.is_bypassed)
        is_trusted = self._is_checked and history.probe_at is None and not self._is_cautious
        self.receives_ahead = self.plan.may_receive_ahead and is_trusted
        return self.plan.window(waiting, receives_ahead=self.receives_ahead)
