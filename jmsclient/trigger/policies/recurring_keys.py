"""Frees an `id_from` key `history_ttl` after a crash, and keeps the crashed message In Doubt.

The entry of a crashed run is kept much longer than `history_ttl`, for the redelivery of its message. A first delivery that was
sent more than `history_ttl` after the crash is another message, and takes the entry over. Before that, it writes a `CrashRecord`.
Old and redelivered messages read that record together with their claims. One that may be the crashed message continues under a
separate key, which gets an abandoned entry with the crashed run's token.

Rules: TR-42.2.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from typing import Any

from jmsclient.history import crashes
from jmsclient.history.commands import VERSION, CommandBatch, Entry, Read, Reply, State
from jmsclient.history.crashes import CrashRecord
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.policies.claim_releases import undo_claim
from jmsclient.trigger.policies.parked_steps import read_ledger
from jmsclient.trigger.reruns.scope import can_take_steps
from jmsclient.trigger.state.context import TriggerContext
from jmsclient.trigger.state.effects import Effect, Exchange, OptionalSteps, PolicySteps, QueryHistory, ReadEntries
from jmsclient.trigger.state.history_client import MIN_RUNNING_TTL
from jmsclient.trigger.state.work_item import WorkItem, readable_body_hash, separate_id


class RecurringKeyPolicy:
    """Applies the rule to one lane, if it `applies`. `decide` receives the reply to a further claim."""

    def __init__(self, context: TriggerContext, *, decide: Callable[[WorkItem, Reply], PolicySteps]) -> None:
        self._context = context
        self._declaration = context.declaration
        self._decide = decide
        self.applies = _can_be_blocked(context.declaration)

    def read_crashes(self, items: Sequence[WorkItem]) -> None:
        """Queue the reads that set `crashed_run`, to go with these messages' claims."""
        oldest_fresh = self._context.clock.wall() - self._declaration.history_ttl
        if returning := [item for item in items if item.arrival.delivery_count > 1 or 0 < (item.sent_at or 0) < oldest_fresh]:
            assert self._context.history is not None
            read = Read(trigger=self._declaration.name, id="", source=crashes.KIND, token="")
            batch = CommandBatch(read, [str(item.id) for item in returning], [""] * len(returning))
            self._context.history.add_reads(batch, returning, _note_crashes)

    def take_over(self, item: WorkItem, reply: Reply) -> OptionalSteps:
        """Run a later message under the key of a crashed run. Return None if the entry in `reply` applies to the message."""
        entry = reply.entry
        if entry is None or not self._has_outlived(item, entry) or (yield from self._has_unfinished_step(item)):
            return None
        if not (yield from self._record_crash(item, entry)):
            return None
        claim = replace(
            self._context.commands.claim(item, take_over=False, despite_loss=False), failed_run=entry.token, brief=False
        )
        claimed: Reply = yield QueryHistory(claim, resend=False)
        if claimed.done:  # the replaced entry says nothing about this message
            item.entry = None
            claimed = replace(claimed, entry=None)
        return (yield from self._decide(item, claimed))

    def leave_key(self, item: WorkItem, reply: Reply) -> OptionalSteps:
        """Decide under a separate key on a message that may have crashed before its key was taken over. Otherwise return None."""
        if item.parked is not None or item.source != "key":
            return None
        if _is_interrupted(item.entry) and not reply.done:  # the key may have been taken over since this was read
            [record] = yield ReadEntries([(str(item.id), crashes.KIND)])
            item.crashed_run = _crashed_run(item, record)
        token = item.crashed_run
        if token is None or (reply.entry is not None and reply.entry.token == token):
            item.crashed_run = None
            return None
        yield from undo_claim(self._context, item)
        item.reused_key = item.member
        item.id, item.source = separate_id(str(item.id), item.body_hash or readable_body_hash(item.arrival.content)), "id_reused"
        item.entry = None
        [separate_entry] = yield ReadEntries([item.member])
        if separate_entry is None:  # a renewal recreates a missing entry, which is abandoned because it has no lease
            yield Exchange([replace(self._context.commands.renew(item), token=token, lease=0.0)])
        claim = self._context.commands.claim(item, take_over=item.resolved, despite_loss=False)
        return (yield from self._decide(item, (yield QueryHistory(claim, resend=False))))

    def _has_outlived(self, item: WorkItem, entry: Entry) -> bool:
        """Return whether a crashed run's entry is older than `history_ttl`, and the message cannot be that run's.

        The delivery count guards against a sender whose clock is ahead. An entry with a decision may have a parked copy.
        """
        if item.source != "key" or item.parked is not None or item.arrival.delivery_count > 1:
            return False
        if not _is_interrupted(entry) or entry.decision is not None:
            return False
        overdue = entry.updated - self._declaration.history_ttl
        return overdue > 0 and (item.sent_at or 0.0) > self._context.clock.wall() - overdue

    def _has_unfinished_step(self, item: WorkItem) -> Generator[Effect, Any, bool]:
        if not can_take_steps(self._declaration):
            return False
        ledger = yield from read_ledger(item)
        return ledger is None or bool(ledger.unfinished)

    def _record_crash(self, item: WorkItem, entry: Entry) -> Generator[Effect, Any, bool]:
        """Make sure that the history has the record of this crashed run, and return whether it has."""
        key = str(item.id)
        [stored] = yield ReadEntries([(key, crashes.KIND)])
        if _names_run(stored, entry):
            return True
        record = CrashRecord(entry.token, item.sent_at or 0.0)
        [reply] = yield Exchange([record.replacement(self._declaration.name, key, stored, MIN_RUNNING_TTL)])
        return bool(reply.done) or _names_run(reply.entry, entry)


def has_left_key(item: WorkItem, key: str) -> Generator[Effect, Any, bool]:
    """Return whether a message has its separate key because it may have crashed under `key`, and so is no correction."""
    [record] = yield ReadEntries([(key, crashes.KIND)])
    return _crashed_run(item, record) is not None


def _crashed_run(item: WorkItem, record: Entry | None) -> str | None:
    """Return the token in a key's crash record, if the message may be the one that crashed."""
    crash = None if record is None else CrashRecord.of(record)
    return crash.token if crash is not None and crash.concerns(item.sent_at) else None


def _note_crashes(items: Sequence[WorkItem], replies: Sequence[Reply]) -> None:
    for item, reply in zip(items, replies, strict=True):
        if reply.entry is not None:
            item.crashed_run = _crashed_run(item, reply.entry)


def _names_run(record: Entry | None, entry: Entry) -> bool:
    return record is not None and CrashRecord.of(record).token == entry.token


def _is_interrupted(entry: Entry | None) -> bool:
    """Return whether the entry's run was abandoned, or its dead letter was never finished."""
    return entry is not None and entry.version == VERSION and entry.state is not State.COMPLETED and entry.is_left_by(entry.token)


def _can_be_blocked(declaration: Declaration) -> bool:
    """Return whether the trigger has keys that may recur, and that a crashed run's entry would block beyond `history_ttl`."""
    history = declaration.history
    if history is None or not history.supports_records or declaration.id_from is None or declaration.join is not None:
        return False
    return declaration.history_ttl < MIN_RUNNING_TTL and not declaration.runs_abandoned and declaration.policy != "run"
