"""Releases or withdraws the claim of a message that the lane does not complete."""

from __future__ import annotations

from jmsclient.history.commands import INVALID_BODY, Release, State, Status
from jmsclient.trigger.decision import RAN_IN_DOUBT
from jmsclient.trigger.policies.unused_keys import leaves_key_unused
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import (
    QueryHistory,
    Step,
)
from jmsclient.trigger.state.message_log import DETAIL_LEVEL
from jmsclient.trigger.state.stage import DECIDING, RECORDING
from jmsclient.trigger.state.work_item import WorkItem


def release_claim(
    context: TriggerContext, item: WorkItem, to: State, *, lease: float = 0.0, reason: str | None = None, renews: bool = False
) -> Step:
    """Set the entry of a claimed message to the state `to`. Do nothing if the message is not claimed.

    The lease ends after `lease` seconds, unless the lane `renews` it for another run.
    """
    if to is State.RETRYING and item.status is Status.IN_DOUBT:
        reason = reason or RAN_IN_DOUBT
    elif reason is None and to is not State.PROCESSING and leaves_key_unused(item):
        reason = INVALID_BODY
    if item.claimed:
        yield QueryHistory(context.commands.release(item, to, lease, reason), stage=DECIDING if renews else RECORDING)
        context.log.emit("released", item, DETAIL_LEVEL, f"is {to.value}", state=to.value)


def undo_claim(context: TriggerContext, item: WorkItem) -> Step:
    """Withdraw the claim of a message that will not run under it. Do nothing if the message is not claimed."""
    if item.claimed:
        item.claimed = False
        yield QueryHistory(Release(**context.commands.key(item)), stage=RECORDING)
