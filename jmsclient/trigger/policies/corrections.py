"""Lets a correction take over the key of its dead-lettered first version, so that a later retry does not run both.

Rules: TR-47.
"""

from __future__ import annotations

from hashlib import sha256

from jmsclient.history.commands import Claim, Complete
from jmsclient.history.key_states import CORRECTED, state_of
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.policies.recurring_keys import has_left_key
from jmsclient.trigger.state.effects import Exchange, ReadEntries, Step
from jmsclient.trigger.state.work_item import WorkItem

_NO_BODY = sha256(CORRECTED.encode()).digest()
"""A hash that no body has. Each later message with the key is then decided under its own `id_reused` key, as the correction was."""


def take_over_key(declaration: Declaration, item: WorkItem) -> Step:
    """Mark the key that a message has reused as corrected, because that message is about to run."""
    assert item.reused_key is not None
    id_, source = item.reused_key
    if source == "JMSMessageID":  # a sender that reuses a message id sends another message, and no correction
        return
    [entry] = yield ReadEntries([item.reused_key])
    if state_of(entry) not in ("dead-lettered", "no record"):  # an expired entry may have left a dead letter too
        return
    if source == "key" and (yield from has_left_key(item, id_)):
        return
    trigger, token, ttl = declaration.name, item.token, declaration.history_ttl
    failed_run = None if entry is None else entry.token
    claim = Claim(trigger=trigger, id=id_, source=source, token=token, history_ttl=ttl, body_hash=_NO_BODY, failed_run=failed_run)
    yield Exchange([claim, Complete(trigger=trigger, id=id_, source=source, token=token, history_ttl=ttl, outcome=CORRECTED)])
