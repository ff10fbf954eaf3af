"""Gives its key to a message that had none when it was dead-lettered, and that returns through the history (TR-70.5).

Such a message is parked under its message id, because only a worker can compute `id_from`. If it ran there, its resend would run
too. It is therefore parked again under its key.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from jmsclient.errors import IllegalStateError, MessageFormatError
from jmsclient.history.commands import Claim, Decide, Entry, Park, Reply
from jmsclient.history.key_states import MOVED, state_of
from jmsclient.history.results import ParkedMessage
from jmsclient.message import Content
from jmsclient.message.dead_letter import DeadLetterRecord
from jmsclient.message.unreadable import readable
from jmsclient.trigger.decision import PUT_BACK
from jmsclient.trigger.declaration.joins import SET_SOURCE
from jmsclient.trigger.policies.duplicates import DuplicatePolicy
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import Exchange, MarkCompleted, PolicySteps, QueryHistory
from jmsclient.trigger.state.work_item import WorkItem

_KEYED_SOURCES = ("key", "id_reused", SET_SOURCE)


def lacks_key(parked: ParkedMessage, content: Content) -> bool:
    """Return whether a message that is to run was dead-lettered as `no_key`, and is parked without a key."""
    if parked.decision != "new" or parked.source in _KEYED_SOURCES:
        return False
    return DeadLetterRecord.read(readable(content).properties()).reason == "no_key"


def move_to_key(
    context: TriggerContext, policy: DuplicatePolicy, item: WorkItem, compute_key: Callable[[], tuple[str, str]]
) -> PolicySteps:
    """Claim the parked message, and park it under its key. If it still has none, dead-letter it again."""
    claim = context.commands.claim(item, take_over=False, despite_loss=False, decided=True)
    reply: Reply = yield QueryHistory(claim, resend=False)
    if not reply.done:
        return (yield from policy.decide(item, reply))
    try:
        id_, source = compute_key()
    except MessageFormatError as error:
        return (yield from policy.failure_policy.no_key(item, error))

    parked, declaration = item.parked, context.declaration
    assert parked is not None
    trigger, token, ttl = declaration.name, item.token, declaration.history_ttl
    [reply] = yield Exchange([Claim(trigger=trigger, id=id_, source=source, token=token, history_ttl=ttl, lease=declaration.lease)])
    if not reply.done:
        return (yield from _key_is_taken(context, policy, item, id_, reply.entry))
    park = Park(trigger=trigger, id=id_, source=source, token=token, envelope=parked.envelope, reason=PUT_BACK)
    [reply] = yield Exchange([park])
    if not reply.done:
        return (yield from _key_is_taken(context, policy, item, id_, reply.entry))
    yield Exchange([Decide(trigger=trigger, id=id_, source=source, token=token, by=parked.decided_by or "")])
    return MarkCompleted(MOVED)


def _key_is_taken(context: TriggerContext, policy: DuplicatePolicy, item: WorkItem, key: str, entry: Entry | None) -> PolicySteps:
    """Complete the message if its resend has succeeded. Otherwise dead-letter it again, because the resend's outcome is open."""
    if state_of(entry) != "completed":
        text = f"another message with its key {key!r} is running, parked or dead-lettered; settle that one first"
        return (yield from policy.failure_policy.no_key(item, IllegalStateError(text)))
    context.counters.duplicate += 1
    context.log.emit("duplicate", item, logging.INFO, f"was processed before under its key {key!r}: completed, not run")
    return MarkCompleted(MOVED)
