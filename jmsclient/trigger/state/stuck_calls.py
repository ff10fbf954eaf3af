"""Tracks the handler calls that exceeded their timeout and have not returned."""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.trigger.state.work_item import WorkItem

OVERDUE_TIMEOUT = 120.0
"""Seconds past its timeout after which a call that could be neither cancelled nor abandoned fails the liveness check."""


class StuckCalls:
    """A trigger's abandoned and overdue calls. Thread-safe, because writers change single keys and readers take a copy."""

    def __init__(self) -> None:
        self.abandoned: dict[object, Sequence[WorkItem]] = {}
        """For each abandoned handler thread that is still alive, the messages that it is handling."""
        self.deadlines: dict[object, float] = {}
        """The deadline of each call that the trigger still waits for."""

    def is_running(self, item: WorkItem) -> bool:
        """Return whether an abandoned thread is still handling another delivery of this message."""
        running = (other for items in self.abandoned.copy().values() for other in items)
        return item.id is not None and any((other.id, other.source) == (item.id, item.source) for other in running)

    def problem(self, now: float, max_abandoned: int) -> str | None:
        """Return why the process should be restarted, or None."""
        if len(self.abandoned) > max_abandoned:
            return f"{len(self.abandoned)} timed-out handler threads still run (max_abandoned_threads={max_abandoned})"
        overdue = now - min(self.deadlines.copy().values(), default=now)
        return f"a handler call still runs {overdue:.0f} s after its timeout" if overdue > OVERDUE_TIMEOUT else None
