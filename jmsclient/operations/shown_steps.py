"""Selects the steps that a person sees of a long ledger, in which 1,000 finished steps would hide the one that needs a decision."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from jmsclient.history.step_decisions import MAX_LISTED_STEPS

if TYPE_CHECKING:
    from jmsclient.history import Step

SHOWN_LAST_STEPS = 10


def shown_steps(steps: Sequence[Step]) -> Sequence[Step]:
    """Return all steps of a short ledger. Of a long one, omit the earlier steps that are done without a person's decision."""
    if len(steps) <= MAX_LISTED_STEPS:
        return steps
    earlier, last = steps[:-SHOWN_LAST_STEPS], steps[-SHOWN_LAST_STEPS:]
    return [*(step for step in earlier if step.state != "done" or step.decided_by is not None), *last]
