"""Keeps a message that kills the worker from taking other messages along to the broker's delivery limit.

Each crash raises the delivery count of every message that the worker holds. So the lane holds one message at a time while it has a
*suspect*: a message whose run was abandoned in its second or a later attempt. An ordinary crash leaves no suspect.

Requires the pipeline lock. Rules: TR-58.
"""

from __future__ import annotations

from collections.abc import Sized

from jmsclient.buffer.intake import Intake
from jmsclient.transport.capabilities import Capabilities
from jmsclient.transport.contract import Arrival
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.policies.crash_suspects import SUSPECT_DELIVERY_COUNT


def needs_crash_guard(declaration: Declaration, capabilities: Capabilities, intake: Intake) -> bool:
    """Return whether the trigger repeats abandoned runs, on a broker that may count a crash against prefetched messages."""
    repeats_runs = declaration.runs_abandoned or declaration.in_doubt == "run" or declaration.resolver is not None
    repeats_runs |= declaration.on_duplicate is not None
    counts_unseen = capabilities.count_after_loss != "not_raised" and not capabilities.records_hand_over
    prefetches = capabilities.prefetch_by_default and not intake.take_on_arrival and declaration.destination.offset is None
    return declaration.durable and repeats_runs and counts_unseen and prefetches


class CrashGuard:
    """Shrinks a lane's window to one message until a message turns out not to be a suspect.

    A lane also starts with that window, because its first message may be the one that killed its predecessor. `DuplicatePolicy`
    appends to `suspects`, and `claiming` holds the messages whose claims are not answered yet.
    """

    def __init__(self, intake: Intake, suspects: list[Arrival], claiming: Sized) -> None:
        self._intake = intake
        self._suspects = suspects
        self._claiming = claiming
        self._window = intake.buffer.window
        self.is_restricted = True
        intake.resize(1)

    def update(self) -> None:
        """Shrink or restore the window.

        Call this before a loop iteration takes messages, so that its first batch can fill, and again between its claims and its
        settlements.
        """
        if not (self.is_restricted or self._suspects):
            return
        buffer = self._intake.buffer
        self._suspects[:] = {id(each): each for each in self._suspects if id(each) in buffer.checked_out}.values()
        if self._suspects:
            if not self.is_restricted:
                self.is_restricted = True
                self._intake.resize(1)
        elif self.is_restricted and self._holds_ordinary_message():
            self.is_restricted = False
            self._intake.resize(self._window)

    def _holds_ordinary_message(self) -> bool:
        """Return whether a lane without suspects has a message whose claim or low delivery count shows that it is not one."""
        buffer = self._intake.buffer
        if buffer.checked_out and not self._claiming:
            return True
        return any(arrival.delivery_count < SUSPECT_DELIVERY_COUNT for arrival in buffer.queue.copy())
