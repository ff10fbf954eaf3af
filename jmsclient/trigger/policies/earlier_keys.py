"""Recognises a message that the history knows only by the key or the body hash that an earlier release gave it.

Rules: TR-32, TR-47.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from jmsclient.history.commands import Entry, Reply
from jmsclient.message import Message
from jmsclient.trigger.decision import InDoubtReason
from jmsclient.trigger.declaration.xml_keys import AmbiguousId
from jmsclient.trigger.policies.claim_releases import undo_claim
from jmsclient.trigger.sending.dead_letters import failed_run
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import (
    OptionalSteps,
    PolicySteps,
    ReadEntries,
)
from jmsclient.trigger.state.work_item import WorkItem, body_hash


class EarlierKeyPolicy:
    """Looks up a message's earlier keys. `claim_again` claims it under an adopted key, and `in_doubt` treats it as In Doubt."""

    def __init__(
        self,
        context: TriggerContext,
        *,
        claim_again: Callable[[WorkItem], PolicySteps],
        in_doubt: Callable[[WorkItem, InDoubtReason], PolicySteps],
    ) -> None:
        self._declaration = context.declaration
        body_check = context.declaration.options.body_check
        self._hashed_parts = context.declaration.context.isolate(body_check) if callable(body_check) else True
        self._context = context
        self._claim_again = claim_again
        self._in_doubt = in_doubt

    def decide(self, item: WorkItem, claim: Reply) -> OptionalSteps:
        """Decide on a message that has an entry under an earlier key. Otherwise return None.

        The message adopts an exact key. It is In Doubt if the history only has a key that other messages may share.
        `claim` is the reply to the claim under its current key.
        """
        if claim.entry is not None and not claim.done:
            return None  # the entry under the current key decides
        keys = item.earlier_keys
        item.earlier_keys = [key for key in keys if isinstance(key, AmbiguousId)]  # a further claim checks only these again
        entries = yield ReadEntries(keys)
        for key, entry in zip(keys, entries, strict=True):
            if entry is None:
                continue
            if not isinstance(key, AmbiguousId):
                yield from undo_claim(self._context, item)
                item.id, item.source = key
                return (yield from self._claim_again(item))
            if claim.done and not _is_known_dead_letter(item, claim.entry, entry):
                if not self._declaration.durable:  # the message is dead-lettered, which would leave its claim behind
                    yield from undo_claim(self._context, item)
                return (yield from self._in_doubt(item, "key_changed"))
        return None

    def adopt_earlier_hash(self, item: WorkItem) -> None:
        """Keep an id from counting as reused if its entry has the hash of the message's earlier reading."""
        stored_hash = item.entry.body_hash if item.entry is not None else None
        if stored_hash is None or item.body_hash in (None, stored_hash):
            return
        if (reading := item.arrival.content.earlier_reading()) is None:
            return
        with suppress(BaseException):  # the body is unreadable, or the application's `body_check` raised
            if body_hash(Message.received(reading, item.arrival.delivery_count), self._hashed_parts) == stored_hash:
                item.body_hash = stored_hash


def _is_known_dead_letter(item: WorkItem, current_entry: Entry | None, earlier_entry: Entry) -> bool:
    """Return whether the message is a requeued dead letter whose failed run left one of the entries, so that it may run.

    No other entry under the current key removes the doubt, because a worker may have stopped before it could park the message.
    """
    if current_entry is not None and item.failed_run is not None:
        return True
    token = failed_run(item.arrival.content.properties())
    return bool(token and earlier_entry.is_left_by(token))
