"""Records whether a lane's history is available, and the claims that it has not confirmed.

`ClaimBatcher` and `PolicyRunner` consult this before they claim, and `HistoryExchange` updates it after each exchange.

Requires the pipeline lock. Rules: TR-49.
"""

from __future__ import annotations

from jmsclient.transport.contract import RELEASE
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.settlements import Settlements
from jmsclient.trigger.state.work_item import WorkItem


class HistoryStatus:
    """Tracks whether the history is available to one lane."""

    def __init__(self, declaration: Declaration, settlements: Settlements) -> None:
        self._suspends = declaration.history_unavailable == "suspend"
        self._settlements = settlements
        self._unclaimed: list[WorkItem] = []
        self.probe_at: float | None = None
        """When to probe the history next, or None while it is available."""

    @property
    def is_bypassed(self) -> bool:
        """Whether messages are decided without a claim, because the history is unavailable."""
        return self.probe_at is not None and not self._suspends

    def add_unclaimed(self, item: WorkItem) -> None:
        """Remember a message whose claim the history did not confirm.

        Release a parked message instead, because the history still stores it.
        """
        if item.parked is not None:
            self._settlements.release(item, RELEASE)
        else:
            self._unclaimed.append(item)

    def take_unclaimed(self) -> list[WorkItem]:
        """Remove and return the messages whose claims were not confirmed."""
        unclaimed, self._unclaimed = self._unclaimed, []
        return unclaimed
