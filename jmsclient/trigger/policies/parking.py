"""Parks a message in the history, where it waits for a decision or a rerun.

Rules: TR-34, TR-70.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from jmsclient.history.commands import BEHIND, Entry, Reply, State
from jmsclient.history.ids import stored_id
from jmsclient.history.lines import Front
from jmsclient.history.steps import ledger_key
from jmsclient.history.tokens import new_token
from jmsclient.message import Content, PropertyValue
from jmsclient.message.dead_letter import with_changes
from jmsclient.message.envelope import decode
from jmsclient.message.unreadable import envelope_of, readable
from jmsclient.transport.contract import RELEASE
from jmsclient.trigger.decision import InDoubtReason
from jmsclient.trigger.declaration.joins import SetContent, with_source
from jmsclient.trigger.policies import in_doubt_text
from jmsclient.trigger.policies.lines import take_place
from jmsclient.trigger.sending.dead_letters import failed_run
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.doubt_notes import DoubtNote, with_note
from jmsclient.trigger.state.effects import (
    FinalAction,
    PolicySteps,
    QueryHistory,
    Redeliver,
)
from jmsclient.trigger.state.message_log import DETAIL_LEVEL
from jmsclient.trigger.state.origins import with_origin
from jmsclient.trigger.state.parked_sends import with_outgoing
from jmsclient.trigger.state.publication import Outgoing
from jmsclient.trigger.state.stage import PARKING
from jmsclient.trigger.state.work_item import SENDERS_SOURCES, WorkItem, readable_body_hash, separate_id

SEPARATE_KEY_REASONS = ("id_reused", "unknown_version")
"""The In Doubt reasons for which a message is parked under a separate key.

In these cases, another message or another format version occupies the history entry of its id.
"""


class Parking:
    """Parks one lane's messages. `entry_changed` is the policy for a message that the history refuses to park."""

    def __init__(self, context: TriggerContext, *, entry_changed: Callable[[WorkItem, Reply], PolicySteps]) -> None:
        self._context = context
        self._counters = context.counters
        self._declaration = context.declaration
        self._emit = context.log.emit
        self._entry_changed = entry_changed

    def can_park(self, item: WorkItem) -> bool:
        """Return whether the history is durable, and has not refused to store the message."""
        return self._declaration.durable and not item.unparkable

    def park(
        self,
        item: WorkItem,
        reason: InDoubtReason,
        outgoing: list[Outgoing] | None = None,
        *,
        properties: dict[str, PropertyValue] | None = None,
    ) -> PolicySteps:
        """Store the message in the history, and acknowledge it.

        The parked message gets the added `properties`. Any unconfirmed `outgoing` messages are stored with it atomically.
        """
        self._identify_for_parking(item, reason)
        envelope = self._noted_envelope(item, reason, properties)
        if self._context.keeps_lines and reason in ("step", BEHIND):
            yield from take_place(self._context, item, len(envelope) if reason == BEHIND else 0)
        if outgoing is not None:
            envelope = with_outgoing(envelope, item.source, outgoing, item.call.predecessor)
        if reason == "step" and self._context.reruns is not None:
            self._context.reruns.note_run(item.member)
        reply: Reply = yield QueryHistory(self._context.commands.park(item, reason, envelope), stage=PARKING)
        if reply.done:
            self._counters.parked += reason != BEHIND
            self._tell_watch(item, reason)
            if item.parked is None and reply.entry is not None and reply.entry.state is State.IN_DOUBT:
                self.report_copy(item, reason)
            else:
                self._report_parked(item, reason)
            return FinalAction.ACCEPT
        if item.parked is not None:
            return Redeliver(RELEASE)
        if item.source not in SEPARATE_KEY_REASONS and is_other_message(item, reply.entry):
            item.id, item.source = _separate_id(item), "id_reused"
            return (yield from self.park(item, reason, outgoing, properties=properties))
        if (token := _unpresented_failed_run(item, reply.entry)) is not None:
            item.failed_run = token
            yield QueryHistory(self._context.commands.claim(item, take_over=False, despite_loss=True))
            return (yield from self.park(item, reason, outgoing, properties=properties))
        return (yield from self._entry_changed(item, reply))

    def _tell_watch(self, item: WorkItem, reason: InDoubtReason) -> None:
        """Have the trigger's `RerunWatch` examine a parked message, and again if a late result changes its steps."""
        if (watch := self._context.reruns) is None:
            return
        if item.line is not None and reason in ("step", BEHIND):
            watch.note_line(Front(item.line))
        if reason != BEHIND:
            examine = partial(watch.note, item.member)
            if item.ledger is not None:
                item.ledger.on_written = examine
            examine()

    def _identify_for_parking(self, item: WorkItem, reason: InDoubtReason) -> None:
        """Give the message the body hash and the id under which it is parked."""
        check = self._declaration.options.body_check
        checks_whole_body = check is True or (check is None and item.source in SENDERS_SOURCES)
        # A message that bypassed the history needs its hash now, or another message with its id would count as a mere copy.
        if checks_whole_body and item.body_hash is None and item.parked is None:
            item.body_hash = readable_body_hash(item.arrival.content)
        if item.id is None:  # each parked message without an id gets a generated one (TR-32)
            item.id, item.source = f"none:{new_token()}", "made-up"
        elif reason in SEPARATE_KEY_REASONS:
            item.id, item.source = id_for_parking(item, reason), reason
        else:
            item.id = id_for_parking(item, reason)

    def _noted_envelope(self, item: WorkItem, reason: InDoubtReason, properties: dict[str, PropertyValue] | None) -> bytes:
        """Return the copy to park. It has the resolver's note only if that call is the reason, because a later run outdates it."""
        note = item.doubt_note if item.doubt_note is not None and item.doubt_note.reason == reason else None
        if reason == "step" and ledger_key(item.id, item.source) is None:
            note = replace(note or DoubtNote(reason=reason, asked_because=None, text=None), ledger_key=item.ledger_key)
        if item.parked is not None:
            return with_note(item.parked.envelope, item.parked.source, note)
        envelope = self._envelope_to_park(item.arrival.content, properties)
        return envelope if note is None else with_note(envelope, None, note)

    def _envelope_to_park(self, content: Content, added_properties: dict[str, PropertyValue] | None) -> bytes:
        envelope = _envelope(content, added_properties)
        join = self._declaration.join
        if isinstance(content, SetContent):
            return envelope
        if join is not None:
            envelope = with_source(envelope, self._declaration.destination, join)
        return with_origin(envelope, self._context)

    def report_copy(self, item: WorkItem, reason: InDoubtReason = "parked") -> None:
        """Emit `parked` for a further delivery of a parked message, which is dropped."""
        self._emit("parked", item, logging.INFO, "is already parked: this copy is acknowledged, not run", reason=reason)

    def _report_parked(self, item: WorkItem, reason: InDoubtReason) -> None:
        """Emit `parked`. For a failed message, which has no `in_doubt` event, include instructions for resolving it."""
        level = DETAIL_LEVEL
        text = "is parked"
        history = self._declaration.history
        if reason == "failed" and history is not None:
            instructions = in_doubt_text.instructions(history, self._declaration.name, item.id, reason)
            level = logging.WARNING
            text = f"is parked as In Doubt (failed). {instructions}"
        self._emit("parked", item, level, text, reason=reason)


def _envelope(content: Content, added_properties: dict[str, PropertyValue] | None) -> bytes:
    envelope = envelope_of(content)
    if not added_properties or isinstance(content, SetContent):
        return envelope
    parked = decode(envelope).plain()
    parked._properties = with_changes(parked.properties(), added_properties)
    return envelope_of(parked)


def _unpresented_failed_run(item: WorkItem, entry: Entry | None) -> str | None:
    """Return the token with which a requeued dead letter that has bypassed the history can reopen its entry (TR-70)."""
    if item.failed_run is not None or entry is None:
        return None
    token = failed_run(readable(item.arrival.content).properties())
    return token if token is not None and entry.is_left_by(token) else None


def id_for_parking(item: WorkItem, reason: InDoubtReason) -> str | None:
    """Return the id under which the message is parked, or None if it has no id yet."""
    if item.id is not None and reason in SEPARATE_KEY_REASONS and item.source != reason:
        return _separate_id(item)
    if reason == "join_taken" and item.failed_run is not None and item.parked is None and not item.claimed:
        # A requeued member of a join set needs a separate id, because its own entry is completed and cannot hold a parked message.
        return stored_id(f"{item.id}#{item.failed_run}")
    return item.id


def _separate_id(item: WorkItem) -> str:
    assert item.id is not None
    return separate_id(item.id, item.body_hash or readable_body_hash(item.arrival.content))


def is_other_message(item: WorkItem, entry: Entry | None) -> bool:
    """Return whether the entry belongs to a different message, because the id was reused with another body (TR-47)."""
    return entry is not None and item.body_hash is not None and entry.body_hash not in (None, item.body_hash)
