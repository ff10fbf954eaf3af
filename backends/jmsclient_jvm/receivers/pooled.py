"""The receiver with one JMS session per unsettled message, so that messages are settled independently.

One thread receives, on one session at a time, which keeps the queue's order. An accept commits that session, and any other outcome
rolls it back. If the broker ties a guarantee to the consumer, only a single consumer can keep that order. Running messages then
share its session if the trigger allows that, and otherwise arrive one at a time.
"""

from __future__ import annotations

import time

from jmsclient.errors import JmsClientError
from jmsclient.transport.contract import ReceiverSpec, Sink
from jmsclient_jvm.context import JvmContext
from jmsclient_jvm.receivers.ledger import HOLDING, POLLING
from jmsclient_jvm.receivers.settling import Record, SettlingReceiver
from jmsclient_jvm.receivers.shared_session import MAX_UNCOMMITTED
from jmsclient_jvm.receivers.slot_pool import SlotPool


class PooledReceiver(SettlingReceiver):
    """Receives from a queue or a shared durable subscription, in order, with one JMS session per unsettled message."""

    def __init__(self, context: JvmContext, spec: ReceiverSpec, sink: Sink) -> None:
        super().__init__(context, spec, sink)
        self._pool = SlotPool(
            context, self, self._ledger, self._lock, context.max_sessions if self._source_outlives_consumers else 1
        )

    @property
    def has_session_per_message(self) -> bool:
        return not self.ties.keeps_consumers

    def dispose(self) -> None:
        super().dispose()
        self._pool.closed()

    def _can_fetch(self) -> bool:
        return self._pool.can_take or self._may_join(self._pool.only)

    def _may_join(self, record: Record | None) -> bool:
        """Return whether another message may join those that the single consumer's session holds. Requires the lock."""
        if record is None or record.state is not HOLDING or record.has_releases or record.accepted >= MAX_UNCOMMITTED:
            return False
        return self._context.has_transactions and not self.ties.is_limited and self.ties.plan.may_share()

    def _take(self) -> Record | None:
        ties = self.ties
        if ties.keeps_consumers:
            record = self._pool.restrict_to_owner()
            with self._lock:
                if self._may_join(record):
                    self._ledger.begin_poll(record)
            if ties.plan.handlers * ties.plan.batch > 1 and not ties.plan.may_share():
                ties.warn_of_idle_handlers(
                    "the broker's order needs a single consumer, which holds one message at a time; several messages need "
                    "a Redis or SQL history that checks them all, and an on_error other than 'redeliver'"
                )
        return self._pool.take()

    def _fetch(self) -> None:
        if (record := self._take()) is None:
            return
        slot = record.session
        with slot.lock:
            if (received := self._decoder.receive(self._next_consumer(slot))) is None:
                slot.commit_empty_poll()
            else:
                self.ties.received(received[0], time.monotonic())
                self._pool.advance()
                self._hold(record, 1)
                self._close_after_receive(slot)
        if received is None:
            self._close_other_consumers(record)
            self._end_joining_poll()
        else:
            self._deliver(received, record)

    def _recover(self, error: JmsClientError) -> None:
        super()._recover(error)
        self._end_joining_poll()

    def _end_joining_poll(self) -> None:
        """Let a session with messages finish, after a poll that added none."""
        with self._lock:
            record = self._pool.only
            if record and record.state is POLLING and not record.is_empty and self._ledger.end_poll(record, 0, time.monotonic()):
                self._schedule_finish(record)

    def _reuse(self, record: Record) -> None:
        super()._reuse(record)
        if self._context.sessions.has_shortage:
            self._pool.shrink()
