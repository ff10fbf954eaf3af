"""Keeps a key free for the next message while every body under it was refused before any handler ran.

Such a message is recorded and dead-lettered like any failed one, so that its redelivery makes no second dead letter and its
requeued dead letter finds its entry. But the entry has the reason `INVALID_BODY`, which lets another message take it over.

Rules: TR-47.4.
"""

from __future__ import annotations

from dataclasses import replace

from jmsclient.history.commands import BEHIND, INVALID_BODY, LEGACY_FAILED, Claim, Entry, Reply, State, Status
from jmsclient.trigger.declaration.joins import SetContent
from jmsclient.trigger.sending.dead_letters import failed_run
from jmsclient.trigger.state.call_record import CLAIMED
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import Defer
from jmsclient.trigger.state.work_item import WorkItem, readable_body_hash


def leaves_key_unused(item: WorkItem) -> bool:
    """Return whether a claimed message's body was refused, and no handler has run under its key."""
    if not item.claimed or item.status is not Status.NEW or item.resolved or isinstance(item.arrival.content, SetContent):
        return False
    entry = item.entry
    if entry is not None and entry.reason == INVALID_BODY:  # without a call, the message has reached its delivery limit
        return item.call.has_refused_body or item.call.state is CLAIMED
    is_first_run = item.attempt == 1 and (entry is None or entry.reason == BEHIND)
    # A dead letter may have run under an entry that has expired, or under another key.
    return item.call.has_refused_body and is_first_run and failed_run(item.arrival.content.properties()) is None


def take_unused_key(context: TriggerContext, item: WorkItem, reply: Reply) -> Claim | Defer | None:
    """Return the claim that takes over the refused body's entry in `reply`, or a wait for it, or None if the entry applies."""
    entry = reply.entry
    if entry is None or entry.reason != INVALID_BODY or item.parked is not None or _may_hide_own_run(context, item, reply, entry):
        return None
    token = "" if entry.outcome == LEGACY_FAILED else entry.token
    if not entry.is_left_by(token) or _may_be_refused_message(item, entry):
        return None
    declaration = context.declaration
    if entry.state is State.FAILED and entry.updated < declaration.lease:  # its dead letter is being sent
        item.entry = entry
        return Defer(min(declaration.options.in_progress_delay, declaration.lease - entry.updated))
    return replace(context.commands.claim(item, take_over=False, despite_loss=False), failed_run=token, brief=False)


def _may_hide_own_run(context: TriggerContext, item: WorkItem, reply: Reply, entry: Entry) -> bool:
    """Return whether a redelivery may have taken the entry over before, in a write that the history has lost."""
    history = context.declaration.history
    assert history is not None
    is_lost_since = reply.cautious and history.seconds_since_loss(context.declaration.name) < entry.updated
    return is_lost_since and item.arrival.delivery_count != 1


def _may_be_refused_message(item: WorkItem, entry: Entry) -> bool:
    """Return whether this may be a further delivery of the refused message, which needs no second dead letter."""
    is_repeated = item.arrival.delivery_count != 1 or item.arrival.receiver.is_stream
    if entry.body_hash is None:  # only an unfinished dead letter is surely not lost if this is another body
        return is_repeated and entry.state is State.FAILED
    has_same_body = entry.body_hash == (item.body_hash or readable_body_hash(item.arrival.content) or b"")
    return has_same_body and (entry.state is State.FAILED or (is_repeated and item.failed_run is None))
