"""Recognises a rollback that keeps recurring, as with a full log, and reports it to the readiness check (TR-37)."""

from __future__ import annotations

from jmsclient.clock import Clock
from jmsclient.concurrency.standstill import Standstill
from jmsclient.jms.receiving.failure_tracker import delay_after_failures
from jmsclient.jms.sending.send_errors import is_rollback_by_broker
from jmsclient.trigger.state.work_item import WorkItem

PROMPT_ROLLBACKS = 3
"""The number of a message's deliveries that the broker may roll back without a delay."""
RERUN_TIMEOUT = 10.0
"""Seconds after a rollback's delay within which a lane expects the next commit. Another lane may get the message instead."""


def is_recurring(error: BaseException, item: WorkItem) -> bool:
    return _deliveries(item) > PROMPT_ROLLBACKS and is_rollback_by_broker(error)


def rollback_delay(item: WorkItem) -> float:
    """Return the seconds to wait before a message that keeps being rolled back runs again."""
    return delay_after_failures(_deliveries(item) + 1)


def _deliveries(item: WorkItem) -> int:
    return max(item.arrival.delivery_count, item.attempt)


class CommitWatch:
    """Measures how long the broker has kept rolling back one lane's commits. Any thread may read `standstill`."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._standstill: Standstill | None = None
        self._expires = 0.0

    @property
    def standstill(self) -> Standstill | None:
        return self._standstill if self._clock.monotonic() < self._expires else None

    def committed(self) -> None:
        self._standstill = None

    def rolled_back(self, error: BaseException, item: WorkItem) -> None:
        if is_recurring(error, item):
            self._standstill = self.standstill or Standstill(self._clock, f"the broker keeps rolling back: {error}")
            self._expires = self._clock.monotonic() + rollback_delay(item) + RERUN_TIMEOUT
