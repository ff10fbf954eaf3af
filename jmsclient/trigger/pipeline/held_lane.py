"""Suspends a lane while its trigger is held, and returns the messages whose claims have found the history emptied.

Requires the pipeline lock. Rules: TR-53.3.
"""

from __future__ import annotations

from collections.abc import Sequence

from jmsclient.concurrency.standstill import Standstill
from jmsclient.errors import HistoryUnavailableError
from jmsclient.history.commands import Release
from jmsclient.history.suggestions import resume_command
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.pipeline.history_status import HistoryStatus
from jmsclient.trigger.pipeline.suspension import HISTORY_EMPTIED, Suspension
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.hold import Hold
from jmsclient.trigger.state.stop import STOPPING
from jmsclient.trigger.state.work_item import WorkItem

HOLD_CAUSE = "the history was emptied, so a message that is sent again would run twice"


def hold_remedy(declaration: Declaration) -> str:
    """Return what an operator has to do about a held trigger."""
    assert declaration.history is not None
    command = resume_command(declaration.history, declaration.name)
    return f"Check for resends, and for lost parked and outbox messages. Then resume it in the console, or run {command}."


class HeldLane:
    """Applies a trigger's `Hold` to one lane."""

    def __init__(self, context: TriggerContext, hold: Hold, status: HistoryStatus, suspension: Suspension) -> None:
        self._context = context
        self._hold = hold
        self._status = status
        self._suspension = suspension
        self._standstills = suspension.lane_group.history_standstills

    def blocks_claims(self) -> bool:
        """Return whether the claims that the history has just answered must be undone.

        During a stop they stand, because only taken messages are claimed then, and `Shutdown` parks those of a held trigger.
        """
        try:
            return self._hold.update() and self._context.stop.phase < STOPPING
        except HistoryUnavailableError:  # `apply` tries again, and reports the outage
            return True

    def undo_claims(self, items: Sequence[WorkItem]) -> None:
        """Release these messages' claims, and leave the messages to `apply`."""
        context = self._context
        assert context.history is not None
        for item in items:
            context.history.write_later(Release(**context.commands.key(item), history_ttl=context.declaration.history_ttl), item)
            self._status.add_unclaimed(item)

    def apply(self) -> None:
        """Begin or end the suspension after an exchange with the history. Raises HistoryUnavailableError."""
        is_held = self._hold.update()
        unclaimed = self._status.take_unclaimed()
        if unclaimed:
            self._context.intake.put_back([item.arrival for item in unclaimed])
        if is_held and HISTORY_EMPTIED not in self._suspension:
            self._standstills[self] = Standstill(self._context.clock, f"{HOLD_CAUSE}; the trigger waits to be resumed")
            self._suspension.begin(HISTORY_EMPTIED, f"{HOLD_CAUSE}. {hold_remedy(self._context.declaration)}")
        elif is_held and unclaimed:
            self._suspension.release_buffer()
        elif not is_held and HISTORY_EMPTIED in self._suspension:
            self.close()
            actor = self._hold.resumed_by or "another process"
            self._suspension.end(HISTORY_EMPTIED, f"requested by {actor}", actor=actor)

    def deadlines(self) -> list[float]:
        return [self._hold.poll_at] if HISTORY_EMPTIED in self._suspension else []

    def close(self) -> None:
        """Stop reporting the hold as a problem of the worker."""
        self._standstills.pop(self, None)
