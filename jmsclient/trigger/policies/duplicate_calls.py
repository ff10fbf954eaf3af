"""Decides whether `on_duplicate` is called for a Duplicate, and what follows if that call fails.

The call has no claim, so it cannot change the first message's entry. A Duplicate is never retried, dead-lettered or parked.

Rules: TR-34.
"""

from __future__ import annotations

import logging

from jmsclient.errors import describe_error
from jmsclient.events import frames_of
from jmsclient.transport.contract import RETRY
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import FinalAction, Redeliver
from jmsclient.trigger.state.publication import SendWithdrawnError
from jmsclient.trigger.state.work_item import WorkItem


def gets_duplicate_call(declaration: Declaration, item: WorkItem) -> bool:
    """Return whether a Duplicate goes to `on_duplicate`. The delivery limit ends the calls that crash or roll back."""
    if declaration.on_duplicate is None:
        return False
    is_fresh_delivery = item.parked is None and not item.claimed and not item.started
    return is_fresh_delivery and item.arrival.delivery_count <= declaration.max_deliveries


def duplicate_call_failed(context: TriggerContext, item: WorkItem, error: BaseException) -> FinalAction | Redeliver:
    """Log the failure and acknowledge the Duplicate. If a stop has withdrawn its sends, leave it to the next worker."""
    if isinstance(error, SendWithdrawnError) and not item.has_left_broker:
        return Redeliver(RETRY)
    text = f"is acknowledged, although on_duplicate failed: {type(error).__name__}: {describe_error(error)}".removesuffix(": ")
    context.log.emit("on_duplicate_failed", item, logging.ERROR, text, error=error, traceback_of=error, at=frames_of(error))
    return FinalAction.ACCEPT
