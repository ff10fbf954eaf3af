"""The base class of the receivers that keep messages in JMS sessions of their own until the application settles them.

A `SessionLedger` decides when a session commits or rolls back, and this class makes the Java calls.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias

import jpype

from jmsclient.concurrency.future import SignalSafeFuture
from jmsclient.destination import display_name
from jmsclient.errors import JmsClientError, TransactionRolledBackError
from jmsclient.events import emit
from jmsclient.transport.contract import RELEASE, Arrival, Outcome, ReceiverSpec, Sink
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.executor import SerialExecutor
from jmsclient_jvm.receivers.base import CONSUMING_VERBS, PollingReceiver, may_have_taken_message
from jmsclient_jvm.receivers.consumer_rules import Occasion
from jmsclient_jvm.receivers.ledger import FINISHING, POLLING, SessionLedger, SessionRecord
from jmsclient_jvm.receivers.ties import ConsumerRefusedError
from jmsclient_jvm.slot import ConsumerSlot, PrefetchingSlot

Record: TypeAlias = SessionRecord[ConsumerSlot]


class SettlingReceiver(PollingReceiver):
    """Settles the messages of a non-transacted session. The tag of each arrival is its JMS session's record in the ledger."""

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, SerialExecutor(context, "receiver"), spec, sink)
        self._ledger: SessionLedger[ConsumerSlot] = SessionLedger()  # guarded by the lock
        self._ledger.add(ConsumerSlot(context, context.receive_mode), time.monotonic())
        self._finishing: dict[Record, SerialExecutor] = {}
        """The executor on which each finishing session commits or rolls back."""
        self._lost_acknowledgement: str | None = None
        """The reason why accepted messages will be redelivered. The next flush reports and clears it."""
        self._timed_out: ConsumerSlot | None = None
        """The session that received last, if its consumer has had a timeout and may therefore have fetched a further message."""

    def open(self) -> None:
        slot = self._ledger.records[0].session
        self._resolve(slot.session)
        with suppress(ConsumerRefusedError):
            self._consumer_of(slot)
        self._close_consumer(slot, Occasion.IDLENESS)

    def settle(self, arrivals: Sequence[Arrival], outcome: Outcome) -> None:
        with self._lock:
            if not self.is_disposed and self._context.failure is None:
                self._record_outcome(arrivals, is_consumed=outcome.verb in CONSUMING_VERBS)

    def _record_outcome(self, arrivals: Sequence[Arrival], *, is_consumed: bool) -> None:
        for arrival in arrivals:
            if not arrival.settled:
                arrival.settled = True
                if self._ledger.settle(arrival.tag, is_consumed=is_consumed):
                    self._schedule_finish(arrival.tag)

    def _holds_only(self, arrivals: Sequence[Arrival]) -> bool:
        record: Record = arrivals[0].tag
        if record.unsettled == len(arrivals) and not record.accepted:
            self._ledger.force_rollback(record)  # so that no further message joins them
        return record.has_releases

    def _roll_back_expired(self, arrivals: Sequence[Arrival], delay: float) -> None:
        if delay and not self.spec.settled_together:  # the other sessions carry on meanwhile
            self.executor.post_later(delay, partial(self.settle, arrivals, RELEASE))
        else:
            super()._roll_back_expired(arrivals, delay)

    def pending_settlements(self) -> list[SignalSafeFuture[None]]:
        with self._lock:
            records = self._ledger.ending()
            finishing = self._finishing.copy()
        return [executor.submit(lambda: None) for executor in {finishing.get(record, self.executor) for record in records}]

    def check_settlements(self) -> None:
        reason, self._lost_acknowledgement = self._lost_acknowledgement, None
        if reason is not None:
            raise TransactionRolledBackError(reason)

    def dispose(self) -> None:
        self.is_disposed = True
        for record in tuple(self._ledger.records):
            self._finish(record)
            record.session.close()
        self.executor.release_thread()

    def _schedule_finish(self, record: Record) -> None:
        """Queue the commit or rollback of a session. Called under the lock.

        If other work is in progress, commit on the session's own thread, so that commits run in parallel. Roll back on the
        receiver's thread, so that the rollback precedes the next poll and the message order is kept.
        """
        is_only_work = not self._is_polling and len(self._ledger.records) - len(self._ledger.free) == 1
        executor = self._finishing[record] = self.executor if is_only_work or record.has_releases else record.session.executor
        executor.post(partial(self._finish, record))

    def _finish(self, record: Record) -> None:
        """Commit or roll back a session if all its messages are settled, and reuse it."""
        slot = record.session
        with slot.lock:
            if record.state is not FINISHING:
                return
            try:
                self._end_transaction(record)
            except Exception as error:  # noqa: BLE001  # the error is logged, or reported as a lost connection
                self._report_failed_settlement(self._diagnose(error))
                self._abort(slot, Occasion.ROLLBACK)
            self._reuse(record)
        if not self.is_closed:
            self.resume()
        elif not self.is_disposed:
            self.executor.post(self._detach)

    def _end_transaction(self, record: Record) -> None:
        slot = record.session
        if record.has_releases:
            slot.rollback()
            self._close_consumer(slot, Occasion.ROLLBACK)
        else:
            slot.commit()
            self._close_consumer(slot, Occasion.COMMIT)

    def _reuse(self, record: Record) -> None:
        with self._lock:
            self._finishing.pop(record, None)
            self._ledger.end_transaction(record, time.monotonic())

    def _report_failed_settlement(self, error: JmsClientError) -> None:
        address = self.spec.destination.address
        text = self._lost_acknowledgement = (
            f"a message of {display_name(address)} could not be settled and will be redelivered: {error}"
        )
        emit("connection", "settlement_failed", text, level=logging.WARNING, destination=address)

    def _hold(self, record: Record, count: int) -> None:
        """Record that a poll has returned `count` messages, which stay in the session."""
        record.session.hold(self._decoder)
        with self._lock:
            self._ledger.end_poll(record, count, time.monotonic())

    def _next_consumer(self, slot: ConsumerSlot) -> Any:
        """Return the slot's consumer, once no other consumer can keep a message that this one would overtake."""
        if (other := self._timed_out) is not None and other is not slot:
            self._timed_out = None
            if self.ties.needs_consumer and not isinstance(slot, PrefetchingSlot):
                self._consumer_of(slot)  # the other consumer then needs no successor
            self._close_consumer(other, Occasion.RECEIVE_AFTER_TIMEOUT)
        return self._consumer_of(slot)

    def _close_after_receive(self, slot: ConsumerSlot) -> None:
        if self._decoder.may_have_timed_out:
            self._timed_out = slot
        self._close_consumer(slot, self._receive_occasion())

    def _recover(self, error: JmsClientError) -> None:
        for record in tuple(self._ledger.records):
            if record.state is POLLING:
                self._recover_session(record, error)

    def _recover_session(self, record: Record, error: JmsClientError) -> None:
        """Make sure that a session whose poll has failed commits no message that the application never got."""
        slot = record.session
        with slot.lock:
            if record.is_empty:
                self._abort(slot, self._failure_occasion())
            else:
                self._doubt_transaction(record, error)

    def _abort(self, slot: ConsumerSlot, occasion: Occasion) -> None:
        """Roll a session back after an error, or else close it."""
        try:
            slot.rollback()
        except jpype.JException:
            slot.reset()
        self._close_consumer(slot, occasion)

    def _doubt_transaction(self, record: Record, error: JmsClientError) -> None:
        if may_have_taken_message(error):
            with self._lock:
                self._ledger.force_rollback(record)
            self._lost_acknowledgement = f"unacknowledged messages will be redelivered after a failed receive: {error}"

    def _close_other_consumers(self, polled: Record | None) -> None:
        """Close all consumers except that of `polled`, because the broker may reserve messages for them."""
        self._messages_since_empty_poll = 0
        for record in tuple(self._ledger.records):
            if record is not polled:
                self._close_consumer(record.session, Occasion.IDLENESS)

    def _free_buffered_messages(self) -> None:
        for record in tuple(self._ledger.records):
            if record.state is POLLING:
                self._close_consumer(record.session, Occasion.IDLENESS)

    def _close_neglected_consumers(self) -> None:
        for record in tuple(self._ledger.records):
            self._close_consumer(record.session, Occasion.NEGLECT)

    def _detach(self) -> None:
        records = tuple(self._ledger.records)
        for record in records:
            with record.session.lock:
                if record.is_empty:
                    record.session.close()
                elif self.ties.may_close(Occasion.IDLENESS, is_empty=False):
                    record.session.close_consumer()
        if all(record.session.is_closed for record in records):
            self.dispose()
