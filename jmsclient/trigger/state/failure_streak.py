"""Counts the messages that have finally failed since a trigger's last success, for `suspend_after`. Rules: TR-59."""

from __future__ import annotations

from jmsclient.trigger.state.work_item import WorkItem


class FailureStreak:
    """The messages that have failed in a row, in all lanes of a trigger. It needs no lock, because each change is atomic."""

    def __init__(self) -> None:
        self.ids: set[str] = set()
        """Public, so that the check after successful calls needs no method call."""

    def add(self, item: WorkItem) -> int:
        """Add a failed message, and return the length of the streak. Several deliveries of one message count once."""
        if not item.failed_among_successes:
            self.ids.add(item.id or item.arrival.content.message_id or item.token)
        return len(self.ids)

    def reset(self) -> None:
        self.ids.clear()
