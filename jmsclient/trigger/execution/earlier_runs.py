"""Works out when a message may have run before, and so whether its ledger can be missing, or be another message's.

Rules: TR-87.
"""

from __future__ import annotations

import math
import time

from jmsclient.clock import Clock
from jmsclient.errors import MessageFormatError
from jmsclient.history.commands import BEHIND, INVALID_BODY, Status
from jmsclient.history.document_history import DocumentHistory
from jmsclient.history.results import ParkedMessage
from jmsclient.history.steps import UNFINISHED_TTL
from jmsclient.message.dead_letter import FAILED_AT, DeadLetterRecord
from jmsclient.trigger.decision import PUT_BACK
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.state.work_item import WorkItem, is_unmarked

EXPIRY_MARGIN = 30 * 86400.0
"""The seconds by which the last write of a ledger may precede the parking or dead letter of its message."""


class EarlierRuns:
    """What one delivery shows about the runs before it. Times are in seconds since 1970."""

    def __init__(self, item: WorkItem, declaration: Declaration, clock: Clock) -> None:
        self._item = item
        self._declaration = declaration
        self._clock = clock
        self._now = now = clock.wall()
        properties = item.arrival.content.properties()
        record = DeadLetterRecord.read(properties) if FAILED_AT in properties else None
        is_own_dead_letter = record is not None and record.failed_at is not None and record.trigger in (None, declaration.name)
        self._failure = record if is_own_dead_letter else None
        failed_at = now if self._failure is None else self._failure.failed_at or now
        self._set_aside_at = min(failed_at, now - item.parked.age if item.parked else now)
        # A retry's claim replaces `item.entry`.
        self._unused_entry = item.entry if item.entry is not None and item.entry.reason == INVALID_BODY else None
        has_used_entry = item.entry is not None and (self._unused_entry is None or item.arrival.delivery_count != 1)
        self._had_entry = item.attempt - item.retries > 1 if item.retries else has_used_entry

    def earliest(self, history: DocumentHistory) -> float | None:
        """Return the time from which a data loss could have removed steps, or None if this is the message's first delivery."""
        item, now = self._item, self._now
        if self._is_first_delivery():
            return None
        if self._unused_entry is not None:  # no handler had run when that entry was written
            return now - self._unused_entry.updated - (self._clock.monotonic() - item.started)
        if item.parked is not None and self._is_first_run_of_follower(item.parked):
            return now - item.parked.age - max(0.0, time.time() - item.parked.read_at)
        if self._is_recorded_from_its_start() and history.seconds_since_loss(self._declaration.name) == math.inf:
            return now - (self._clock.monotonic() - item.started)
        if item.sent_at and self._failure is None:  # a dead letter's timestamp may be that of its requeue
            return min(item.sent_at, now - 1.0)
        return min(item.sent_at or now, self._set_aside_at - self._declaration.history_ttl)

    def may_lack_ledger(self) -> bool:
        """Return whether the steps of an earlier run may have expired, or be recorded under another key."""
        has_outlived_ledger = self._now - self._set_aside_at > max(UNFINISHED_TTL, self._declaration.history_ttl) - EXPIRY_MARGIN
        return has_outlived_ledger or (self._failure is not None and not self._has_kept_its_key(self._failure))

    def max_ledger_age(self) -> float:
        """Return the seconds beyond which an unchanged ledger belongs to an earlier message, whose key had expired."""
        known_since = self._now if self._is_first_delivery() else min(self._item.sent_at or self._now, self._set_aside_at)
        return self._now - known_since + self._declaration.history_ttl

    def _is_first_delivery(self) -> bool:
        item, arrival = self._item, self._item.arrival
        if item.parked is not None or self._failure is not None or self._had_entry:
            return False
        # The claim of a redelivery may have shown that no handler has had it.
        is_unseen = item.claimed and item.status is Status.NEW and not (item.resolved or self._declaration.same_transaction)
        return arrival.delivery_count == 1 or is_unmarked(arrival) or is_unseen

    def _is_first_run_of_follower(self, parked: ParkedMessage) -> bool:
        """Return whether the message was parked in a line at its first delivery, so that it cannot have run before that."""
        return (parked.reason, parked.attempt, parked.delivery_count, self._failure) == (BEHIND, 0, 1, None)

    def _is_recorded_from_its_start(self) -> bool:
        """Return whether the entry stems from the first delivery. A later one may have created it after the history was emptied."""
        item, arrival = self._item, self._item.arrival
        is_second_delivery = arrival.delivery_count == 2 and not arrival.count_derived and self._failure is None
        was_found = self._had_entry and not item.history_lost and (item.parked is None or item.parked.reason == "abandoned")
        return is_second_delivery and was_found

    def _has_kept_its_key(self, failure: DeadLetterRecord) -> bool:
        """Return whether a requeued dead letter has the key of its failed run. A forward, or a broker's tool, gives it a new id."""
        item = self._item
        if item.entry is not None and item.entry.is_left_by(failure.failed_run or ""):
            return True
        if item.parked is not None and item.parked.reason == PUT_BACK:
            return True
        if self._unused_entry is not None and failure.error_type == MessageFormatError.__name__:
            return True  # a later refused body has replaced this one's entry
        _, source = item.reused_key or (item.id, item.source)
        if source == "key":
            return failure.key in (None, item.ledger_key)
        return source == "uuid" and f"ID:{item.ledger_key}" != item.arrival.content.message_id  # an outbox derives such a uuid
